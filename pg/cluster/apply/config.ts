/**
 * Applies changes of the cluster-wide configuration. Each adds a version, and names the version that it is based on, so
 * that concurrent changes cannot overwrite each other.
 *
 * @module
 */
import type { ConfigureCommand } from "../commands.ts";
import { type ConfigVersion, MAX_CONFIGS } from "../config.ts";
import { type ClusterState, newestConfig, type Transition } from "../state.ts";

/** Adds a configuration version, unless another change came first. The policy adjusts the sync rule afterwards. */
export function applyConfigure(
  state: ClusterState,
  { after, parameters, cluster, hba, author, comment, tuned = [], atMs }: ConfigureCommand,
): Transition {
  const newest = newestConfig(state);
  if (!newest) return "The database is not initialized yet";
  if (newest.version !== after) return `The configuration is now at version ${newest.version}, expected ${after}`;
  return addConfig(state, { parameters, cluster, hba, author, comment, tuned, atMs });
}

/** Adds a version and keeps only the newest `MAX_CONFIGS`. */
export function addConfig(state: ClusterState, config: Omit<ConfigVersion, "version">): ClusterState {
  const version = (newestConfig(state)?.version ?? 0) + 1;
  const configs = [...state.configs, { version, ...config }].slice(-MAX_CONFIGS);
  return { ...state, configs, mode: config.cluster.synchronousMode, seeded: true };
}
