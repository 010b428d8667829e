/**
 * Collects what this node knows about the cluster's availability, from Raft, the replicated state and the agents'
 * reports. The functions that evaluate it are pure.
 *
 * @module
 */
import type { NameOf } from "../../../base/mod.ts";
import { type ClusterState, type Locality, type MemberId, siteOf } from "../../../pg/cluster/mod.ts";
import {
  type FailoverOutlook,
  type GroupView,
  type Observations,
  predictFailover,
  type Voter,
} from "../../../pg/policy/mod.ts";
import type { MemberStatus, RaftStatus } from "../../../raft/mod.ts";
import { MEMBER_TABLE } from "../../platform/state/member_table.ts";
import type { Ha } from "../ha.ts";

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
    outlook: predictFailover(state, input, decision, group),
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
  if (!member) return undefined;

  // Callers merge the result with other objects, so an unset key must be absent.
  const place: { zone?: string; site?: string } = {};
  if (member.zone) place.zone = member.zone;
  if (member.site) place.site = member.site;
  return place;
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
