/** How long the failure detector waits for a primary that is slow but alive. */
import { newestConfig } from "./apply_config.ts";
import type { ClusterState, EpochEndReason } from "./types.ts";

export const DEFAULT_STALL_TIMEOUT_MS = 5000;

/** The failures in which the primary's machine and its PostgreSQL were alive. */
const STALL_REASONS: readonly EpochEndReason[] = ["postmaster_hung", "disk_hung", "unreachable"];

const MAX_STARVED_STALLS = 16;

/** The longer the queue, the more often a login or a commit waits in it: once for each so much of the wait. */
const WAIT_STEP_MS = 10;

/** Whether an epoch ends, or would end, although its primary is alive. */
export function isStall(reason: EpochEndReason): boolean {
  return STALL_REASONS.includes(reason);
}

export function stallTimeoutMs(state: ClusterState): number {
  return newestConfig(state)?.cluster.stallTimeoutMs ?? DEFAULT_STALL_TIMEOUT_MS;
}

/**
 * The time that a server gets beyond its deadline if its postmaster waits for a processor. The load would follow a
 * failover, and starve the next primary too (R39).
 */
export function starvedMs(state: ClusterState, cpuWaitMs = 0): number {
  return Math.min(cpuWaitMs * cpuWaitMs / WAIT_STEP_MS, stallTimeoutMs(state) * MAX_STARVED_STALLS);
}
