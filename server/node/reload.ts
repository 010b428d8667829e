import { messageOf } from "../../base/mod.ts";
import type { ReloadOutcome } from "../api/mod.ts";
import {
  changedSettings,
  formatConfigProblem,
  type LoadConfigResult,
  type NodeConfig,
} from "../config/mod.ts";
import { logger, type LogLevelControl } from "../observe/mod.ts";

/** The settings that change without a restart. */
const RELOADABLE_SETTINGS: ReadonlySet<string> = new Set(["log.level"]);

/** The settings that count only at the founding. After it, not even a restart applies them. */
const SEEDS_ONLY =
  /^postgresql\.(?:hba|parameters)\.|^cluster\.(?:synchronous_mode|maximum_lag_on_failover|stall_timeout|kv_quota)$/;

const LOG = logger("node");

/** Options of {@linkcode createReloadHandler}. */
export interface ReloadOptions {
  /** The configuration that the node was started with. */
  readonly config: NodeConfig;
  readonly load: () => Promise<LoadConfigResult>;
  readonly logLevel: LogLevelControl;
}

/**
 * Creates the handler for SIGHUP and the API. It rereads the configuration, applies the reloadable settings and logs
 * those that need a restart. An invalid configuration changes nothing.
 *
 * @param options How to load the configuration.
 * @returns The handler, which never rejects. Calls that arrive during a reload cause one more reload.
 */
export function createReloadHandler(
  { config, load, logLevel }: ReloadOptions,
): () => Promise<ReloadOutcome> {
  let inForce = config;
  let last: Promise<unknown> = Promise.resolve();
  let next: Promise<ReloadOutcome> | null = null;

  async function reload(): Promise<ReloadOutcome> {
    next = null;
    const loaded = await load();
    if (!loaded.ok) {
      const why = loaded.errors.map(formatConfigProblem).join("; ");
      LOG.error(
        `The configuration was read again and is wrong, so nothing changes: ${why}`,
      );
      return { kind: "failed" };
    }
    const changed = changedSettings(inForce, loaded.config);
    const ignored = changed.filter((name) => SEEDS_ONLY.test(name));
    const waiting = changed.filter((name) =>
      !RELOADABLE_SETTINGS.has(name) && !SEEDS_ONLY.test(name)
    );
    const taken = changed.filter((name) => RELOADABLE_SETTINGS.has(name));
    const { level } = loaded.config.log;
    inForce = { ...inForce, log: { ...inForce.log, level } };
    if (taken.length > 0) logLevel.configure(level);
    LOG.info(
      changed.length === 0
        ? "The configuration was read again: nothing has changed"
        : "The configuration was read again",
      {
        ...taken.length === 0 ? {} : { in_force: taken.join(", ") },
        ...waiting.length === 0 ? {} : { needs_restart: waiting.join(", ") },
        ...ignored.length === 0
          ? {}
          : { needs_ctl_config_set: ignored.join(", ") },
      },
    );
    return { kind: "read", changed, applied: taken };
  }

  return () => {
    next ??= last.then(reload).catch((error): ReloadOutcome => {
      LOG.error(`The configuration can't be read again: ${messageOf(error)}`);
      return { kind: "failed" };
    });
    last = next;
    return next;
  };
}
