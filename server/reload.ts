import { messageOf } from "../base/mod.ts";
import type { SettingsInForce } from "./platform/config/applied_settings.ts";
import type { LoadConfigResult } from "./platform/config/load.ts";
import type { NodeConfig } from "./platform/config/node_config.ts";
import { changedSettings } from "./platform/config/report.ts";
import { CLUSTER_SETTING_NAMES } from "./platform/config/settings.ts";
import { formatConfigProblem } from "./platform/config/sources.ts";
import type { ReloadOutcome } from "./platform/local_node.ts";
import { logger } from "./platform/observe/logger.ts";

const LOG = logger("node");

/** After the bootstrap, not even a restart applies such a setting of the file. */
function isBootstrapOnly(name: string): boolean {
  return /^postgresql\.(?:hba|parameters)\./.test(name) ||
    CLUSTER_SETTING_NAMES.some((key) => name === `cluster.${key}`);
}

interface ReloadOptions {
  /** The configuration that the node was started with. */
  readonly config: NodeConfig;
  readonly load: () => Promise<LoadConfigResult>;
  readonly settings: SettingsInForce;
}

/**
 * Creates the handler for SIGHUP and the API. It rereads the configuration, applies the reloadable settings and logs
 * those that need a restart. An invalid configuration changes nothing. The handler never rejects. Calls that arrive
 * during a reload cause one more reload.
 */
export function createReloadHandler({ config, load, settings }: ReloadOptions): () => Promise<ReloadOutcome> {
  let inForce = config;
  let last: Promise<unknown> = Promise.resolve();
  let next: Promise<ReloadOutcome> | null = null;

  async function reload(): Promise<ReloadOutcome> {
    next = null;
    const loaded = await load();
    if (!loaded.ok) {
      const why = loaded.errors.map(formatConfigProblem).join("; ");
      LOG.error(`The configuration was read again and is wrong, so nothing changes: ${why}`);
      return { kind: "failed" };
    }
    const changed = changedSettings(inForce, loaded.config);
    const ignored = changed.filter((name) => isBootstrapOnly(name) || name in settings.shared);
    const taken = changed.filter((name) => name === "log.level" && !ignored.includes(name));
    const waiting = changed.filter((name) => !ignored.includes(name) && !taken.includes(name));
    const { level } = loaded.config.log;
    inForce = { ...inForce, log: { ...inForce.log, level } };
    settings.reload(loaded.config);
    LOG.info(
      changed.length === 0
        ? "The configuration was read again: nothing has changed"
        : "The configuration was read again",
      {
        ...taken.length === 0 ? {} : { in_force: taken.join(", ") },
        ...waiting.length === 0 ? {} : { needs_restart: waiting.join(", ") },
        ...ignored.length === 0 ? {} : { needs_ctl_config_set: ignored.join(", ") },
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
