/**
 * Predicts whether a requested change would leave too few synchronous standbys, so that commits would block. A cluster
 * whose commits block already is not protected: the request may be the repair.
 *
 * @module
 */
import {
  type ClusterState,
  countedMembers,
  type DatabaseNode,
  type MemberId,
  patchMember,
  primaryId,
  requiredStandbyCount,
  type SyncMode,
  zoneSidesOf,
} from "../../../pg/cluster/mod.ts";
import { isStreaming, type Observations } from "../../../pg/policy/mod.ts";

/**
 * Whether commits succeed now, and would block after a change to a member. `stopped` stands for any stop of its
 * PostgreSQL, before which a primary switches over. A standby that confirms nothing anyway can always be stopped.
 */
export function wouldStopWrites(
  state: ClusterState,
  observations: Observations,
  id: MemberId,
  change: Partial<Pick<DatabaseNode, "stopped" | "leaving" | "tags">>,
): boolean {
  const member = state.members.get(id);
  if (!member || !canCommit(state, observations)) return false;
  return !canCommit(patchMember(state, id, { ...member, ...change }), observations);
}

/** Whether commits succeed now, and would block in another mode. */
export function wouldModeStopWrites(state: ClusterState, observations: Observations, mode: SyncMode): boolean {
  return canCommit(state, observations) && !canCommit({ ...state, mode }, observations);
}

/**
 * Whether enough standbys stream to confirm a commit. This must mirror how the leader chooses the sync rule, that is,
 * `synchronous_standby_names`: see pg/policy/sync_rule.ts, and R6 and R45 in docs/internals/rules.md.
 */
function canCommit(state: ClusterState, observations: Observations): boolean {
  const primary = state.members.get(primaryId(state));
  if (!primary) return false;

  const required = requiredStandbyCount(state);
  if (required === 0) return true;

  const serves = (member: DatabaseNode): boolean =>
    !isGoingDown(member) && (member.id === primary.id || isStreaming(observations, member.id));
  // In mode quorum, the leader may relax the rule instead of letting commits block. A pause prevents that.
  const mayDegrade = state.mode === "quorum" && !state.paused;
  // The nodes that take part in synchronous replication.
  const counted = countedMembers(state);

  // Whether commits would succeed with the given node as the primary.
  const canCommitOn = ({ id }: DatabaseNode): boolean => {
    const sides = zoneSidesOf(state, id);
    if (sides) {
      // With survive=zone, a standby in another zone must confirm. The fallback is the primary's own zone.
      if (sides.outside.some(serves)) return true;
      if (!mayDegrade) return false;
      const isAloneInZone = sides.inside.length === 0;
      return isAloneInZone || sides.inside.some(serves);
    }

    const standbys = counted.filter((member) => member.id !== id);
    if (standbys.filter(serves).length >= required) return true;

    // Only the primary of a two-node cluster may continue alone.
    return mayDegrade && standbys.length === 1;
  };

  // A primary that is to be stopped switches over first, to any running node.
  return primary.stopped ? counted.filter(serves).some(canCommitOn) : canCommitOn(primary);
}

/** Whether a node is about to stop, restart or be cloned. It still streams for a moment, and must not be counted. */
function isGoingDown({ stopped, task }: DatabaseNode): boolean {
  if (stopped) return true;
  const isTaskPending = task?.outcome === null;
  return isTaskPending && (task.kind === "restart" || task.kind === "reinit");
}
