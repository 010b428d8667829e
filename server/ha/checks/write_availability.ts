/**
 * Predicts whether a requested change would leave too few synchronous standbys, so that commits would block. A cluster
 * whose commits block already is not protected: the request may be the repair.
 *
 * @module
 */
import {
  type ClusterState,
  countedMembers,
  type DataMember,
  type MemberId,
  patchMember,
  primaryId,
  requiredStandbyCount,
  type SyncMode,
  zoneSidesOf,
} from "../../../pg/cluster/mod.ts";
import { isStreaming, type Observations } from "../../../pg/policy/mod.ts";

/**
 * Whether commits go on now, and would wait after a change to a member. `stopped` stands for any stop of its
 * PostgreSQL, before which a primary switches over. A standby that confirms nothing anyway can always be stopped.
 */
export function wouldStopWrites(
  state: ClusterState,
  observations: Observations,
  id: MemberId,
  change: Partial<Pick<DataMember, "stopped" | "leaving" | "tags">>,
): boolean {
  const member = state.members.get(id);
  if (!member || !canCommit(state, observations)) return false;
  return !canCommit(patchMember(state, id, { ...member, ...change }), observations);
}

/** Whether commits go on now, and would wait in another mode. */
export function wouldModeStopWrites(state: ClusterState, observations: Observations, mode: SyncMode): boolean {
  return canCommit(state, observations) && !canCommit({ ...state, mode }, observations);
}

/** Whether the members that serve can meet the sync rule that the leader would choose for them (R6, R45). */
function canCommit(state: ClusterState, observations: Observations): boolean {
  const primary = state.members.get(primaryId(state));
  if (!primary) return false;
  const required = requiredStandbyCount(state);
  if (required === 0) return true;
  const serves = (member: DataMember): boolean =>
    !isGoingDown(member) && (member === primary || isStreaming(observations, member.id));
  const mayDegrade = state.mode === "quorum" && !state.paused;
  const counted = countedMembers(state);
  return (primary.stopped ? counted.filter(serves) : [primary]).some(({ id }) => {
    const sides = zoneSidesOf(state, id);
    if (sides) {
      return sides.outside.some(serves) || mayDegrade && (sides.inside.length === 0 || sides.inside.some(serves));
    }
    const others = counted.filter((one) => one.id !== id);
    return others.filter(serves).length >= required || mayDegrade && others.length === 1;
  });
}

/** A standby still streams for a moment after it was told to stop, restart or clone. */
function isGoingDown({ stopped, task }: DataMember): boolean {
  return stopped === true || task?.outcome === null && (task.kind === "restart" || task.kind === "reinit");
}
