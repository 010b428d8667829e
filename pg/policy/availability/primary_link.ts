/**
 * Evaluates the standbys' pings of the primary: whether they can open new connections to it, and whether moving it
 * would help. The results feed only the status. They neither cause nor prevent a failover, because a storm of
 * connections would follow the primary to its successor (R51 in docs/internals/rules.md).
 *
 * @module
 */
import { type ClusterState, mayBePromoted, type MemberId, newestRule, primaryId } from "../../cluster/mod.ts";
import { currentReport, type Observations } from "../decision.ts";
import { confirmingStandbys, cutOffFrom, isStreaming } from "../streaming.ts";

/** Established connections to the primary work, but the nodes in `from` cannot open new ones. No failover follows. */
export interface PrimaryLinkFault {
  readonly primary: MemberId;
  readonly from: readonly MemberId[];
}

/**
 * Returns the fault of the open primary's network; null if there is none. Only nodes that stream count. For any other,
 * the status already reports that it cannot reach its upstream.
 */
export function findPrimaryLinkFault(state: ClusterState, observations: Observations): PrimaryLinkFault | null {
  if (!servesEstablishedConnections(state, observations)) return null;
  const from = [...state.members.keys()].filter((id) =>
    cannotConnectToPrimary(state, observations, id) && isStreaming(observations, id)
  );
  return from.length > 0 ? { primary: primaryId(state), from } : null;
}

/** Whether the primary responds to its agent, and replicates. If not, failure detection takes its course (R9, R40). */
export function servesEstablishedConnections(state: ClusterState, observations: Observations): boolean {
  const report = currentReport(observations, primaryId(state));
  if (!report?.primary?.open || report.primary.isStalled || report.failure) return false;
  return confirmingStandbys(state, observations).length >= (newestRule(state)?.required ?? 0);
}

/** Whether a node reports that its new connections to the current primary keep failing. */
export function cannotConnectToPrimary({ phase }: ClusterState, observations: Observations, id: MemberId): boolean {
  return phase.kind === "open" && currentReport(observations, id)?.unreachablePrimary === phase.epoch;
}

/** Whether moving the primary could cure a fault of its network. */
export type LinkRemedy =
  | "move_primary"
  /** The nodes that cannot connect reach no other node either, while some node does reach the primary. */
  | "fix_other_nodes"
  /** No standby that may be promoted is known to be reachable, so a new primary could be worse off. */
  | "no_successor";

export function remedyFor(state: ClusterState, observations: Observations, fault: PrimaryLinkFault): LinkRemedy {
  const connectionsOf = (id: MemberId): Readonly<Record<MemberId, number>> =>
    currentReport(observations, id)?.connectedMs ?? {};
  const isPrimaryReached = state.members.keys().some((id) => fault.primary in connectionsOf(id));
  const reachNobody = fault.from.every((id) => Object.keys(connectionsOf(id)).length === 0);
  if (isPrimaryReached && reachNobody) return "fix_other_nodes";
  return hasReachableSuccessor(state, observations) ? "move_primary" : "no_successor";
}

/** Whether some standby may be promoted, and no node is known to be unable to connect to it. */
export function hasReachableSuccessor(state: ClusterState, observations: Observations): boolean {
  return state.members.values().some((member) =>
    mayBePromoted(member) && currentReport(observations, member.id)?.role === "standby" &&
    cutOffFrom(observations, member.id).length === 0
  );
}
