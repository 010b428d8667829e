/**
 * Reloads a running node's configuration file. Only the log level takes effect at once. For every other change, the log
 * says whether it needs a restart or `ctl config set`.
 *
 * @module
 */
import { messageOf } from "../base/mod.ts";
import type { EffectiveSettings } from "./platform/config/applied_settings.ts";
import type { LoadConfigResult } from "./platform/config/load.ts";
import type { NodeConfig } from "./platform/config/node_config.ts";
import { changedSettings } from "./platform/config/config_entries.ts";
import { CLUSTER_SETTING_NAMES } from "./platform/config/settings.ts";
import { formatConfigProblem } from "./platform/config/sources.ts";
import type { ReloadOutcome } from "./platform/node_host.ts";
import { logger } from "./platform/observe/logger.ts";

const LOG = logger("node");

/** Whether the file's value is used only to bootstrap the cluster, so that not even a restart applies it. */
function isBootstrapOnly(name: string): boolean {
  return /^postgresql\.(?:hba|parameters)\./.test(name) ||
    CLUSTER_SETTING_NAMES.some((key) => name === `cluster.${key}`);
}

interface ReloadOptions {
  /** The configuration that the node was started with. */
  readonly config: NodeConfig;
  readonly load: () => Promise<LoadConfigResult>;
  readonly settings: EffectiveSettings;
}

/**
 * Creates the handler for SIGHUP and the API. It rereads the configuration, applies the reloadable settings and logs
 * those that need a restart. An invalid configuration changes nothing. The handler never rejects. Calls that arrive
 * during a reload cause one more reload.
 */
export function createReloadHandler({ config, load, settings }: ReloadOptions): () => Promise<ReloadOutcome> {
  let effective = config;
  let latest: Promise<unknown> = Promise.resolve();
  // The reload that has not begun to read yet. Further calls can share it.
  let queued: Promise<ReloadOutcome> | null = null;

  async function reload(): Promise<ReloadOutcome> {
    queued = null;
    const loaded = await load();
    if (!loaded.ok) {
      const why = loaded.errors.map(formatConfigProblem).join("; ");
      LOG.error(`The configuration was read again and is wrong, so nothing changes: ${why}`);
      return { kind: "failed" };
    }

    const changed = changedSettings(effective, loaded.config);
    const ignored = changed.filter((name) => isBootstrapOnly(name) || name in settings.shared);
    const applied = changed.filter((name) => name === "log.level" && !ignored.includes(name));
    const needsRestart = changed.filter((name) => !ignored.includes(name) && !applied.includes(name));
    const { level } = loaded.config.log;
    effective = { ...effective, log: { ...effective.log, level } };
    settings.reload(loaded.config);
    LOG.info(
      changed.length === 0
        ? "The configuration was read again: nothing has changed"
        : "The configuration was read again",
      {
        in_force: listField(applied),
        needs_restart: listField(needsRestart),
        needs_ctl_config_set: listField(ignored),
      },
    );
    return { kind: "read", changed, applied };
  }

  return () => {
    queued ??= latest.then(reload).catch((error): ReloadOutcome => {
      LOG.error(`The configuration can't be read again: ${messageOf(error)}`);
      return { kind: "failed" };
    });
    latest = queued;
    return queued;
  };
}

/** Formats names as a log field. The log omits a field that is undefined. */
function listField(names: readonly string[]): string | undefined {
  return names.length === 0 ? undefined : names.join(", ");
}
