/** The Raft timing shared by all nodes. While a value is null, each node uses its configuration file. */
export interface ClusterSettings {
  readonly heartbeatIntervalMs: number | null;
  readonly electionTimeoutMs: number | null;
}

/** Nothing was set yet. */
export const NO_CLUSTER_SETTINGS: ClusterSettings = {
  heartbeatIntervalMs: null,
  electionTimeoutMs: null,
};

/** Sets both values at once, so that they stay consistent. */
export type SetClusterSettings = {
  readonly [K in keyof ClusterSettings]: number;
};

/** The result of a timing change. */
export type SettingsResult =
  | { readonly kind: "done" }
  | { readonly kind: "refused"; readonly why: string };

/** The minimum election timeout, in heartbeats. */
export const MIN_HEARTBEATS = 3;

/**
 * Returns why the values are inconsistent, or null if they are valid.
 *
 * @example Usage
 * ```ts
 * import { timingFault } from "./raft_timing.ts";
 *
 * const fault = timingFault({ heartbeatIntervalMs: 500, electionTimeoutMs: 1000 });
 * if (fault === null) throw new Error("Two heartbeats are too few");
 * ```
 */
export function timingFault(
  { heartbeatIntervalMs, electionTimeoutMs }: SetClusterSettings,
): string | null {
  if (heartbeatIntervalMs * MIN_HEARTBEATS <= electionTimeoutMs) return null;
  return `election_timeout (${electionTimeoutMs} ms) must be at least ${MIN_HEARTBEATS} times ` +
    `heartbeat_interval (${heartbeatIntervalMs} ms)`;
}

/** Encodes a change. */
export function encodeSettings(change: SetClusterSettings): Uint8Array {
  return new TextEncoder().encode(JSON.stringify(change));
}

/** Applies a change. Returns the new state and the result. */
export function applySettings(
  former: ClusterSettings,
  data: Uint8Array,
): { readonly state: ClusterSettings; readonly result: SettingsResult } {
  const change: SetClusterSettings = JSON.parse(new TextDecoder().decode(data));
  const why = timingFault(change);
  return why === null
    ? { state: change, result: { kind: "done" } }
    : { state: former, result: { kind: "refused", why } };
}
