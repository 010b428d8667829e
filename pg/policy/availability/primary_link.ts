/**
 * Evaluates the standbys' checks of the primary from outside: whether they can open new connections to it, and whether
 * their contact keeps breaking off. The results feed only the status. They neither cause nor prevent a failover,
 * because a storm of connections would follow the primary to its successor (R51 in docs/internals/rules.md).
 *
 * @module
 */
import { type ClusterState, isCoreMember, type MemberId, newestRule, primaryId } from "../../cluster/mod.ts";
import { isEligible } from "../candidates.ts";
import { currentReport, type Observations } from "../decision.ts";
import { confirmingStandbys, cutOffFrom, isStreaming } from "../streaming.ts";

/** How long an interruption of the contact with the primary is counted. */
export const INTERRUPTION_WINDOW_MS = 60_000;
/** A single interruption, such as a pause of a virtual machine, is over when it ends. */
const MIN_INTERRUPTIONS = 2;

/** A fault of the primary's network that no automatic failover resolves. */
export type PrimaryLinkFault =
  /** Established connections work, but the nodes in `from` cannot open new ones. */
  | { readonly kind: "no_new_connections"; readonly primary: MemberId; readonly from: readonly MemberId[] }
  /** Each node in `from` has lost contact, up to `count` times within the window. */
  | {
    readonly kind: "intermittent";
    readonly primary: MemberId;
    readonly from: readonly MemberId[];
    readonly count: number;
  };

/** Returns the fault of the open primary's network; null if there is none. */
export function findPrimaryLinkFault(state: ClusterState, observations: Observations): PrimaryLinkFault | null {
  // New connections fail during each interruption too, so the more specific fault comes first.
  return findInterruptions(state, observations) ?? findFailingConnections(state, observations);
}

/**
 * One standby's interruptions may be due to its own link, so all that report must have had some. Their counts differ,
 * because TCP's retransmission backoff can make one miss a moment in which the link is up.
 */
function findInterruptions(state: ClusterState, observations: Observations): PrimaryLinkFault | null {
  const { phase, members } = state;
  if (phase.kind !== "open") return null;

  const reports = [...members.values()].filter(isCoreMember)
    .map(({ id }) => currentReport(observations, id))
    .filter((report) => report !== null)
    .filter(({ following }) => following?.epoch === phase.epoch);
  const counts = reports.map(({ interruptions }) => interruptions?.epoch === phase.epoch ? interruptions.count : 0);
  const count = Math.max(...counts);
  if (count < MIN_INTERRUPTIONS || counts.includes(0)) return null;
  return { kind: "intermittent", primary: primaryId(state), from: reports.map(({ id }) => id), count };
}

/** Only nodes that stream count. For any other, the status already reports that it cannot reach its upstream. */
function findFailingConnections(state: ClusterState, observations: Observations): PrimaryLinkFault | null {
  if (!servesEstablishedConnections(state, observations)) return null;
  const from = [...state.members.keys()].filter((id) =>
    cannotConnectToPrimary(state, observations, id) && isStreaming(observations, id)
  );
  return from.length > 0 ? { kind: "no_new_connections", primary: primaryId(state), from } : null;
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
  if (fault.kind === "no_new_connections" && isPrimaryReached && reachNobody) return "fix_other_nodes";

  const hasSuccessor = state.members.values().some((member) =>
    isEligible(member) && currentReport(observations, member.id)?.role === "standby" &&
    cutOffFrom(observations, member.id).length === 0
  );
  return hasSuccessor ? "move_primary" : "no_successor";
}
