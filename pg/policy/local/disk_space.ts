/**
 * Decisions that depend on free disk space.
 *
 * @module
 */
import { type ClusterState, mayBePromoted, type MemberId, newestRule } from "../../cluster/mod.ts";
import type { LocalView } from "./view.ts";

/** Below this, tables cannot grow. The write probe does not notice, because WAL segments are reused. */
const FULL_BELOW_BYTES = 1 << 20;
/** The space that a walreceiver needs for its next segment. */
const SEGMENT_BYTES = 16 << 20;
/** The space that a successor needs. A standby with less would be full again right after it took over. */
export const TAKEOVER_FREE_BYTES = 256 << 20;
/**
 * The inodes that a successor needs. Tables use as many on every node, so a standby is often about as short of them. A
 * small WAL disk may have only 1,024 in all, and the status warns of such a disk before it has this few.
 */
export const TAKEOVER_FREE_INODES = 128;

/** Whether inserts fail for lack of space. `freeBytes` is null if unknown. */
export function isDiskFull(freeBytes: number | null): boolean {
  return freeBytes !== null && freeBytes < FULL_BELOW_BYTES;
}

/** Whether a standby can receive no more WAL, however well it reaches its primary. */
export function lacksSpaceForWal({ health }: LocalView): boolean {
  return health.freeBytes < SEGMENT_BYTES;
}

/**
 * Whether a primary asks to be replaced because its disk is full. It does so only if its standbys can continue without
 * it. Otherwise it is better to keep serving reads.
 *
 * @param freeBytes The free space of the primary; null if unknown.
 * @param isStreamingWithSpace Whether a member streams and has free disk space.
 */
export function yieldsForFullDisk(
  state: ClusterState,
  freeBytes: number | null,
  isStreamingWithSpace: (id: MemberId) => boolean,
): boolean {
  const rule = newestRule(state);
  if (!isDiskFull(freeBytes) || state.paused) return false;
  // Without synchronous standbys, no other node is known to have every commit.
  if (!rule || rule.required === 0) return false;
  // One standby becomes the primary. Mode `strict` never lowers the quorum, so the rest must still meet it.
  if (state.mode === "strict" && rule.standbys.length <= rule.required) return false;
  // All synchronous standbys must be able to take more WAL, and one of them must be allowed to promote.
  if (!rule.standbys.every(({ id }) => isStreamingWithSpace(id))) return false;
  return rule.standbys.some(({ id }) => {
    const member = state.members.get(id);
    return member && mayBePromoted(member);
  });
}
