import type { Voter } from "../../pg/policy/mod.ts";
import type { MemberStatus, RaftStatus } from "../../raft/mod.ts";
import { namesIn } from "../platform/state/parts.ts";
import type { Ha } from "./ha.ts";
import type { Evidence } from "./service.ts";

export function evidenceOf(ha: Ha, { leaderId, members }: RaftStatus = ha.node.status()): Evidence {
  const { node } = ha;
  const voters = members.filter(({ role }) => role !== "learner").map((member) => voterOf(ha, member));
  const group = { hasLeader: leaderId !== 0, voters };
  return { state: ha.state(), observations: ha.reports.observations(), group, nameOf: namesIn(node.machine) };
}

/** What this node knows of a member's ability to vote. */
export function voterOf({ node, reports }: Ha, member: MemberStatus): Voter {
  return { id: member.id, isReached: node.isReachable(member), isDiskFull: reports.fullRaftDisks.includes(member.id) };
}
