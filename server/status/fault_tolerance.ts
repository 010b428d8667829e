/**
 * Collects what this node knows about the cluster's availability, from Raft, the replicated state and the agents'
 * reports. From that evidence, pure functions describe which failures a writable cluster would survive.
 *
 * @module
 */
import type { NameOf } from "../../base/mod.ts";
import {
  type ClusterState,
  isCoreMember,
  type Locality,
  mayBePromoted,
  type MemberId,
  mustSurviveZone,
  siteOf,
} from "../../pg/cluster/mod.ts";
import {
  countLocalMembers,
  currentReport,
  cutOffFrom,
  type FailoverBlocker,
  type FailoverOutlook,
  type GroupView,
  isStreaming,
  type Observations,
  type PlacedNode,
  predictFailover,
  type Voter,
  whyZoneLossStops,
} from "../../pg/policy/mod.ts";
import type { MemberStatus, RaftStatus } from "../../raft/mod.ts";
import type { Ha } from "../ha/ha.ts";
import { toPlace } from "../platform/config/place.ts";
import { MEMBER_TABLE } from "../platform/state/member_table.ts";
import { whyUnfitForZones } from "./preflight.ts";

/** One node's view of its cluster at one moment. */
export interface Evidence {
  readonly state: ClusterState;
  /** The last report of each node's agent, and its age. */
  readonly observations: Observations;
  /** The Raft group: its voters, and whether it has a leader. */
  readonly group: GroupView;
  readonly nameOf: NameOf;
  /** Whether a failover would end an outage now. */
  readonly outlook?: FailoverOutlook | null;
  /** A voter whose certificate for peers or for PostgreSQL has expired. */
  readonly expiredMember?: MemberId | undefined;
  /** This node's site, if another site has voters. Normally only the primary's site does. */
  readonly secondSite?: string | undefined;
}

/** Takes a snapshot. A caller that has read Raft's status passes it, so that both describe the same moment. */
export function evidenceOf(ha: Ha, { leaderId, members }: RaftStatus = ha.node.status()): Evidence {
  const { node } = ha;
  const voters = members.filter(({ role }) => role !== "learner").map((member) => voterOf(ha, member));
  const group = { hasLeader: leaderId !== 0, voters, localId: node.id };
  const state = ha.state();
  const { input, decision } = ha.policy.evaluate();
  return {
    state,
    observations: input.observations,
    group,
    outlook: predictFailover(state, input, decision, { ...group, leaderId }),
    nameOf: node.nameOf,
    expiredMember: voters.find(({ id }) => node.providers.hasExpiredCertificate(id))?.id,
    secondSite: secondSiteOf(ha, members),
  };
}

/** What this node knows of a member's ability to vote. */
export function voterOf({ node, reports }: Ha, member: MemberStatus): Voter {
  return { id: member.id, isReached: node.isReachable(member), isDiskFull: reports.fullRaftDisks.includes(member.id) };
}

/** Returns a node's zone and site; undefined until the node has registered. */
export function placeOf(ha: Ha, id: MemberId): Locality | undefined {
  // A witness runs no PostgreSQL, and so appears only in the member table.
  const member = ha.state().members.get(id) ?? ha.node.state(MEMBER_TABLE).get(id);
  return member && toPlace(member);
}

/**
 * Returns this node's site if another site has voters. A node that has started without a quorum may not know the other
 * nodes' sites, but it knows whether it is a voter itself.
 */
export function secondSiteOf(ha: Ha, members: readonly MemberStatus[]): string | undefined {
  const site = siteOf(placeOf(ha, ha.node.id) ?? ha.node.place);
  const voters = members.filter(({ role }) => role !== "learner");
  const isLearner = voters.every(({ id }) => id !== ha.node.id);
  const isElsewhere = ({ id }: MemberStatus): boolean => {
    const place = placeOf(ha, id);
    if (place) return siteOf(place) !== site;
    // The voter's site is unknown. Voters normally share a site, so a learner assumes that they are in another one.
    return isLearner;
  };
  return voters.some(isElsewhere) ? site : undefined;
}

/** Returns how many voters form a majority. */
export function quorumSize(voters: GroupView["voters"]): number {
  return Math.floor(voters.length / 2) + 1;
}

/**
 * Describes the cluster's fault tolerance, in a sentence without a period.
 *
 * @param code The service code; see `SERVICE_CODES` in service.ts.
 * @param spareNodes How many nodes may fail without stopping writes.
 */
export function describeSpareNodes(code: string, spareNodes: number): string {
  if (code === "fault_tolerance_unknown") return "Fault tolerance is unknown";
  if (spareNodes === 0) return "Writes may stop if a node is lost";
  return `Survives the loss of ${spareNodes === 1 ? "one node" : `${spareNodes} nodes`}`;
}

/**
 * Describes a fault that the agents' probes miss, but that rules out a claim of fault tolerance. A failover needs new
 * TLS connections, and may promote a node that cannot open a database. Returns null if there is no such fault.
 */
export function describeFailoverRisk({ state, observations, nameOf, expiredMember }: Evidence): string | null {
  if (expiredMember !== undefined) return `a certificate of ${nameOf(expiredMember)} has expired`;

  const member = state.members.values().filter(isCoreMember).find(({ id }) =>
    currentReport(observations, id)?.hasFailedDatabase
  );
  return member ? `a database cannot be opened on ${nameOf(member.id)}` : null;
}

/** Says which members can't connect to a standby that streams; null if all can. */
export function whyUnreachable(
  { observations, nameOf }: Pick<Evidence, "observations" | "nameOf">,
  id: MemberId,
): string | null {
  const from = cutOffFrom(observations, id).map(nameOf).join(", ");
  if (from === "") return null;
  return `${from} cannot connect to PostgreSQL on ${nameOf(id)}, and could not replicate from it after a failover`;
}

/** Describes why the loss of a node or zone would stop writes. */
export function describeObstacle(obstacle: FailoverBlocker, evidence: Evidence): string {
  const { nameOf } = evidence;
  switch (obstacle.kind) {
    case "no_quorum":
      return "the quorum would be lost";
    case "paused":
      return "failover is paused";
    case "no_successor":
      return "no standby could be promoted";
    case "uncovered":
      return "acknowledged commits could be missing";
    case "commits_blocked":
      return "commits would wait for a synchronous standby";
    case "disk_full":
      return `${nameOf(obstacle.member)} could not vote, because its disk is full`;
    case "cut_off":
      return `${nameOf(obstacle.member)} cannot reach ${obstacle.from.map(nameOf).join(", ")}, ` +
        "and would have no quorum";
    case "agent_refused":
      return obstacle.detail;
    case "logins_refused":
      return `no client could log in on ${nameOf(obstacle.member)}`;
    case "unreachable":
    case "unknown":
      return whyUnreachable(evidence, obstacle.member) ??
        `PostgreSQL on ${nameOf(obstacle.member)} has not recently been confirmed reachable`;
  }
}

/** Whether a writable cluster survives the loss of any one zone. */
export function describeZones(
  evidence: Evidence,
  voters: readonly PlacedNode[],
): { readonly survives: boolean; readonly text: string } {
  const { state, observations } = evidence;
  // First the faults of the layout itself and the general risks, which do not depend on which nodes are up.
  const unfit = whyUnfitForZones(state, voters) ?? describeFailoverRisk(evidence);
  if (unfit) return { survives: false, text: `Does not survive every single-zone failure: ${unfit}` };

  // Then simulate the loss of each zone, with the nodes in their current condition.
  const stop = whyZoneLossStops(state, observations, voters);
  if (!stop) return { survives: true, text: "Survives the loss of any one zone" };

  const setting = mustSurviveZone(state) ? "" : " (survive=zone is not set)";
  const why = `without zone ${stop.zone}, ${describeObstacle(stop.obstacle, evidence)}${setting}`;
  const verdict = stop.obstacle.kind === "unknown" ? "Not known to survive" : "Does not survive";
  return { survives: false, text: `${verdict} every single-zone failure: ${why}` };
}

/** Counts the streaming standbys that may become primary; null with fewer than two database nodes. */
export function countFailoverCandidates({ members }: ClusterState, observations: Observations): number | null {
  if (countLocalMembers({ members }) < 2) return null;
  return [...members.values()].filter((member) => mayBePromoted(member) && isStreaming(observations, member.id)).length;
}
