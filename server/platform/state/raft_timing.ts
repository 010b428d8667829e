import { MIN_HEARTBEATS } from "../../../base/mod.ts";

/** The Raft timing shared by all nodes. While a value is null, each node uses its configuration file. */
export interface RaftTimingSettings {
  readonly heartbeatIntervalMs: number | null;
  readonly electionTimeoutMs: number | null;
}

/** Nothing was set yet. */
export const UNSET_RAFT_TIMING: RaftTimingSettings = {
  heartbeatIntervalMs: null,
  electionTimeoutMs: null,
};

/** Sets both values at once, so that they stay consistent. */
export type RaftTimingChange = {
  readonly [K in keyof RaftTimingSettings]: number;
};

/** The result of a timing change. */
export type RaftTimingResult =
  | { readonly kind: "done" }
  | { readonly kind: "refused"; readonly why: string };

/**
 * Returns why the values are inconsistent, or null if they are valid.
 *
 * @example Usage
 * ```ts
 * import { validateRaftTiming } from "./raft_timing.ts";
 *
 * const fault = validateRaftTiming({ heartbeatIntervalMs: 500, electionTimeoutMs: 1000 });
 * if (fault === null) throw new Error("Two heartbeats are too few");
 * ```
 */
export function validateRaftTiming(
  { heartbeatIntervalMs, electionTimeoutMs }: RaftTimingChange,
): string | null {
  if (heartbeatIntervalMs * MIN_HEARTBEATS <= electionTimeoutMs) return null;
  return `election_timeout (${electionTimeoutMs} ms) must be at least ${MIN_HEARTBEATS} times ` +
    `heartbeat_interval (${heartbeatIntervalMs} ms)`;
}

/** Encodes a change. */
export function encodeRaftTiming(change: RaftTimingChange): Uint8Array {
  return new TextEncoder().encode(JSON.stringify(change));
}

/** Applies a change. Returns the new state and the result. */
export function applyRaftTiming(
  former: RaftTimingSettings,
  data: Uint8Array,
): { readonly state: RaftTimingSettings; readonly result: RaftTimingResult } {
  const change: RaftTimingChange = JSON.parse(new TextDecoder().decode(data));
  const why = validateRaftTiming(change);
  return why === null
    ? { state: change, result: { kind: "done" } }
    : { state: former, result: { kind: "refused", why } };
}
