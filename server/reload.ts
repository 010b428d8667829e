/**
 * Reloads a running node's configuration file. Only the log level takes effect at once. For every other change, the log
 * says whether it needs a restart or `ctl config set`.
 *
 * @module
 */
import { messageOf } from "../base/mod.ts";
import type { EffectiveSettings } from "./platform/config/applied_settings.ts";
import { changedSettings } from "./platform/config/config_entries.ts";
import type { LoadConfigResult } from "./platform/config/load.ts";
import type { NodeConfig } from "./platform/config/node_config.ts";
import { REPLICATED_SETTING_NAMES } from "./platform/config/sections/replicated.ts";
import { formatConfigProblem } from "./platform/config/sources.ts";
import type { ReloadOutcome } from "./platform/node_host.ts";
import { logger } from "./platform/observe/logger.ts";

const LOG = logger("node");

/** Whether the file's value is used only to bootstrap the cluster, so that not even a restart applies it. */
function isBootstrapOnly(name: string): boolean {
  return /^postgresql\.(?:hba|parameters)\./.test(name) ||
    REPLICATED_SETTING_NAMES.some((key) => name === `cluster.${key}`);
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
  // Only the log level is ever updated here, so a change that is still pending is reported again by each reload.
  let effective = config;

  async function reload(): Promise<ReloadOutcome> {
    const loaded = await load();
    if (!loaded.ok) {
      for (const problem of loaded.errors) {
        LOG.error("config_invalid", "Configuration is invalid, no changes were applied", {
          reason: formatConfigProblem(problem),
        });
      }
      return { kind: "failed" };
    }

    const changed = changedSettings(effective, loaded.config);
    const { applied, needsRestart, needsConfigSet } = classifyChanges(changed, settings);
    const { level } = loaded.config.log;
    effective = { ...effective, log: { ...effective.log, level } };
    settings.reload(loaded.config);
    LOG.info("config_reloaded", "Reloaded the configuration", {
      changes: changed.length,
      applied: listField(applied),
      needs_restart: listField(needsRestart),
      needs_ctl_config_set: listField(needsConfigSet),
    });
    return { kind: "read", changed, applied };
  }

  return serializeReloads(reload);
}

/** Groups the names of changed settings by what it takes to apply them. */
function classifyChanges(
  changed: readonly string[],
  settings: EffectiveSettings,
): { applied: string[]; needsRestart: string[]; needsConfigSet: string[] } {
  const applied: string[] = [];
  const needsRestart: string[] = [];
  const needsConfigSet: string[] = [];
  for (const name of changed) {
    // This case comes first, because a cluster-wide value overrides the file even for the log level.
    const isClusterWide = isBootstrapOnly(name) || name in settings.shared;
    if (isClusterWide) needsConfigSet.push(name);
    else if (name === "log.level") applied.push(name);
    else needsRestart.push(name);
  }
  return { applied, needsRestart, needsConfigSet };
}

/**
 * Runs one reload at a time, and turns an exception into a failed outcome. Callers share a reload that is still queued,
 * but never a running one, which may have read the file before their edit.
 */
function serializeReloads(reload: () => Promise<ReloadOutcome>): () => Promise<ReloadOutcome> {
  let latest: Promise<unknown> = Promise.resolve();
  let queued: Promise<ReloadOutcome> | null = null;

  function startQueued(): Promise<ReloadOutcome> {
    queued = null;
    return reload();
  }

  return () => {
    queued ??= latest.then(startQueued).catch((error): ReloadOutcome => {
      LOG.error("config_reload_failed", "Could not reload the configuration", { reason: messageOf(error) });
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
