import { type MemberId, type Place, siteOf } from "../../../pg/cluster/mod.ts";
import type { Voter } from "../../../pg/policy/mod.ts";
import type { MemberStatus, RaftStatus } from "../../../raft/mod.ts";
import { MEMBER_TABLE } from "../../platform/state/parts.ts";
import type { Ha } from "../ha.ts";
import type { Evidence } from "./service.ts";

export function evidenceOf(ha: Ha, { leaderId, members }: RaftStatus = ha.node.status()): Evidence {
  const { node } = ha;
  const voters = members.filter(({ role }) => role !== "learner").map((member) => voterOf(ha, member));
  const group = { hasLeader: leaderId !== 0, voters };
  const observations = ha.reports.observations();
  return {
    state: ha.state(),
    observations,
    group,
    nameOf: node.nameOf,
    expiredMember: voters.find(({ id }) => node.hasExpiredCertificate(id))?.id,
    secondSite: secondSiteOf(ha, members),
  };
}

/** What this node knows of a member's ability to vote. */
export function voterOf({ node, reports }: Ha, member: MemberStatus): Voter {
  return { id: member.id, isReached: node.isReachable(member), isDiskFull: reports.fullRaftDisks.includes(member.id) };
}

/** Undefined until the member has registered. */
export function placeOf(ha: Ha, id: MemberId): Place | undefined {
  const known = ha.state().members.get(id) ?? ha.node.state(MEMBER_TABLE).get(id);
  return known && { ...known.zone && { zone: known.zone }, ...known.site && { site: known.site } };
}

/**
 * This node's site, if another one has votes. A node that has started without a majority may not know the members'
 * places, but it knows whether it votes itself.
 */
export function secondSiteOf(ha: Ha, members: readonly MemberStatus[]): string | undefined {
  const site = siteOf(placeOf(ha, ha.node.id) ?? ha.node.place);
  const voters = members.filter(({ role }) => role !== "learner");
  const isLearner = voters.every(({ id }) => id !== ha.node.id);
  const isElsewhere = ({ id }: MemberStatus): boolean => {
    const place = placeOf(ha, id);
    return place ? siteOf(place) !== site : isLearner;
  };
  return voters.some(isElsewhere) ? site : undefined;
}
