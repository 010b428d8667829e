/**
 * Decisions that depend on free disk space.
 *
 * @module
 */
import { type ClusterState, type MemberId, newestRule } from "../../cluster/mod.ts";
import { isEligible } from "../candidates.ts";
import type { LocalView } from "./view.ts";

/** Below this, tables cannot grow. The write probe does not notice, because WAL segments are reused. */
const FULL_BELOW_BYTES = 1 << 20;
/** The space that a walreceiver needs for its next segment. */
const SEGMENT_BYTES = 16 << 20;
/** The space that a successor needs. A standby with less would be full again right after it took over. */
export const TAKEOVER_FREE_BYTES = 256 << 20;

/** Whether a standby can receive no more WAL, however well it reaches its primary. */
export function lacksSpaceForWal({ health }: LocalView): boolean {
  return health.freeBytes < SEGMENT_BYTES;
}

/**
 * Whether a primary gives up because its disk is full (R7). It does so only if its standbys can continue without it:
 * otherwise it is better to keep serving reads.
 *
 * @param freeBytes The free space of the primary; null if unknown.
 * @param hasRoom Whether a member streams and has free disk space.
 */
export function yieldsForFullDisk(
  state: ClusterState,
  freeBytes: number | null,
  hasRoom: (id: MemberId) => boolean,
): boolean {
  const rule = newestRule(state);
  const isFull = freeBytes !== null && freeBytes < FULL_BELOW_BYTES;
  if (!isFull || state.paused || !rule?.required) return false;
  // One standby becomes the primary, and the others must still confirm its commits.
  if (state.mode === "strict" && rule.standbys.length <= rule.required) return false;
  if (!rule.standbys.every(({ id }) => hasRoom(id))) return false;
  return rule.standbys.some(({ id }) => {
    const member = state.members.get(id);
    return member && isEligible(member);
  });
}
