import {
  type ClusterState,
  type MemberId,
  newestRule,
} from "../cluster/mod.ts";

/** With less, tables can't grow. The write probe does not notice, because WAL segments are reused. */
const FULL_BELOW_BYTES = 1 << 20;
/** A standby with less would be full again right after it took over. */
export const DISK_ROOM_BYTES = 256 << 20;

/**
 * Whether a primary gives up because its disk is full (R7). It does so only if its standbys can go on without it:
 * otherwise it is better to keep serving reads.
 *
 * @param state The replicated state.
 * @param freeBytes The free space of the primary; null if unknown.
 * @param hasRoom Whether a member streams and has room on its disk.
 */
export function yieldsForFullDisk(
  state: ClusterState,
  freeBytes: number | null,
  hasRoom: (id: MemberId) => boolean,
): boolean {
  const rule = newestRule(state);
  if (
    freeBytes === null || freeBytes >= FULL_BELOW_BYTES || state.paused ||
    !rule?.required
  ) return false;
  if (state.mode === "strict" && rule.standbys.length <= rule.required) {
    return false;
  }
  return rule.standbys.every(({ id }) => hasRoom(id)) &&
    rule.standbys.some(({ id }) => {
      const member = state.members.get(id);
      return member && !member.tags.nofailover && !member.maintenance &&
        !member.leaving;
    });
}
