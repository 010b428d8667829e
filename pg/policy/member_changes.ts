import {
  type ClusterState,
  copyOf,
  countedMembers,
  currentPrimary,
  type DataMember,
  type MemberId,
  nameOf,
  newestRule,
  patchMember,
  requiredStandbyCount,
  type SyncMode,
  zoneSidesOf,
} from "../cluster/mod.ts";
import type { AgentReport, Observations } from "./report.ts";
import { isStreaming } from "./service.ts";

/**
 * Says why a new node may not take a member's place; null if it may. The member's disk may only be unmounted, and have
 * the only copy of some commits (R34).
 *
 * @param report What the primary's agent has sent since the node asked; null for nothing. The phase alone proves
 * nothing: it stays open for a while after the primary's death, and for good if no standby can take over.
 */
export function whyIrreplaceable(state: ClusterState, id: MemberId, report: AgentReport | null): string | null {
  if (state.members.get(id)?.leaving) {
    return `${nameOf(state, id)} is being removed: let pgraft ctl nodes remove finish, then try again`;
  }
  if (copyOf(state, id) === null) return null;
  if (currentPrimary(state)?.id === id) {
    return `${nameOf(state, id)} is the primary: ` +
      "run pgraft ctl switchover and stop it, or if it is down, wait for the failover";
  }
  if (isOpenPrimary(state, report) || awaitsStandby(state, report)) return null;
  return `No primary is open, and the cluster may need the data of ${nameOf(state, id)}: ` +
    "pgraft ctl explain says what to do first";
}

/** Whether a report shows the current primary open and well. */
export function isOpenPrimary({ phase }: ClusterState, report: AgentReport | null): boolean {
  return phase.kind === "open" && report?.primary?.epoch === phase.epoch && report.primary.open && !report.failure;
}

/** Whether the winner is promoted and too few standbys stream for its barrier. It would never open first (R21). */
function awaitsStandby(state: ClusterState, report: AgentReport | null): boolean {
  const { phase } = state;
  if (phase.kind !== "granted" || report?.primary?.epoch !== phase.epoch || report.failure) return false;
  return report.primary.standbys.filter(({ streaming }) => streaming).length < (newestRule(state)?.required ?? 0);
}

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
  const primary = state.members.get(currentPrimary(state)?.id ?? 0);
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
