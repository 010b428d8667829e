/** How long the failure detector waits for a primary that is slow but alive. */
import { newestConfig } from "./apply_config.ts";
import type { ClusterState, EpochEndReason } from "./types.ts";

export const DEFAULT_STALL_TIMEOUT_MS = 5000;

/** The failures in which the primary's machine and its PostgreSQL were alive. */
const STALL_REASONS: readonly EpochEndReason[] = ["postmaster_hung", "disk_hung", "unreachable"];

/** How long such a failover is remembered. */
const REMEMBERED_MS = 600_000;

const MAX_DOUBLINGS = 4;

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
 * The current stall timeout of a primary that is slow but alive. If such failovers repeat, the cause is not in one
 * node, and each of them only ends all sessions. So from the second on, each doubles the timeout (R39).
 */
export function effectiveStallTimeoutMs(state: ClusterState, wallMs: number): number {
  const recent = state.history.filter(({ reason, detectedAtMs }) =>
    isStall(reason) && Math.abs(wallMs - detectedAtMs) < REMEMBERED_MS
  );
  const doublings = Math.min(Math.max(0, recent.length - 1), MAX_DOUBLINGS);
  return stallTimeoutMs(state) * 2 ** doublings;
}

/**
 * The time that a server gets beyond its deadline if its postmaster waits for a processor. The load would follow a
 * failover, and starve the next primary too (R39).
 */
export function starvedMs(state: ClusterState, cpuWaitMs = 0): number {
  return Math.min(cpuWaitMs * cpuWaitMs / WAIT_STEP_MS, stallTimeoutMs(state) * 2 ** MAX_DOUBLINGS);
}

/** Reports that the stall timeout is currently raised above its setting; null if it is not. */
export function describePatience(state: ClusterState, wallMs: number): string | null {
  const [nowMs, setMs] = [effectiveStallTimeoutMs(state, wallMs), stallTimeoutMs(state)];
  return nowMs === setMs
    ? null
    : `The primary was replaced again and again although no machine had died. For now a slow primary gets ${
      nowMs / 1000
    } s instead of ${setMs / 1000} s`;
}
