/**
 * Turns a voter into a read replica, and back (R52). A node leaves the sync rule before it loses its vote, which the
 * leader then takes in the background. Either request may be repeated if it was interrupted.
 *
 * @module
 */
import { countedMembers, mayVote, type MemberId, mustSurviveZone, primaryId } from "../../pg/cluster/mod.ts";
import { hasVoterQuorum, isStreaming, type PlacedNode } from "../../pg/policy/mod.ts";
import { CHANGE_TIMEOUT_MS, type Ha, memberOf, proposeRequest } from "../ha/ha.ts";
import type { CallDeadline } from "../platform/http/call_deadline.ts";
import { Problem, refuseIf } from "../platform/http/problem.ts";
import { MEMBER_TABLE } from "../platform/state/member_table.ts";
import { refuseUnfitRemoval, votersOf } from "../status/failure_domains.ts";
import { wouldStopWrites } from "../status/preflight.ts";
import type { Members } from "./members.ts";

const MIN_VOTERS = 3;

/** Makes a database node a read replica, and waits until it has lost its vote. */
export async function demoteToReplica(members: Members, id: MemberId, deadline: CallDeadline): Promise<void> {
  const ha = await members.ha.confirmedFor({ deadline });
  if (!memberOf(ha, id).isReplica) {
    const remaining = votersOf(ha).filter((voter) => voter.id !== id && mayVote(voter));
    refuseIf(whyNotDemote(ha, id, remaining));
    refuseUnfitRemoval(ha, id);
    await proposeRequest(ha, { type: "demote", id, remaining: remaining.map((voter) => voter.id) });
  }
  await recordRole(ha, id);

  if (await ha.node.waitFor(() => votersOf(ha).every((voter) => voter.id !== id), CHANGE_TIMEOUT_MS)) return;
  throw new Problem(
    "outcome_unknown",
    `${ha.node.nameOf(id)} keeps its vote until the other nodes suffice for commits and for a quorum; ` +
      "see pgraft ctl failover status",
  );
}

/** Copies a node's role to the member table. That outlives a removal, so a later replacement gets the same role. */
async function recordRole(ha: Ha, id: MemberId): Promise<void> {
  const info = ha.node.state(MEMBER_TABLE).get(id);
  if (info) await ha.node.internal.propose(MEMBER_TABLE, { ...info, isReplica: memberOf(ha, id).isReplica });
}

function whyNotDemote(ha: Ha, id: MemberId, remaining: readonly PlacedNode[]): string | null {
  const state = ha.state();
  const name = ha.node.nameOf(id);
  if (primaryId(state) === id) return `${name} is the primary; switch over first`;
  if (remaining.length < MIN_VOTERS) {
    return `Without ${name}, fewer than three voting nodes would remain; add a database node or a witness first`;
  }
  if (!hasVoterQuorum(remaining, [])) {
    return `Without ${name}, too few voting nodes would be reachable for a quorum; start the other nodes first`;
  }

  // Judge in mode `strict`: a primary that would have to commit alone has too few standbys, although writes continue.
  const others = countedMembers(state).filter((member) => member.id !== id && member.id !== primaryId(state));
  const wouldBlock = wouldStopWrites({ ...state, mode: "strict" }, ha.reports.observations(), id, { isReplica: true });
  if (others.length > 0 && !wouldBlock) return null;
  return `Without ${name}, too few synchronous standbys would remain; start or add another database node first`;
}

/** Makes a learner or a read replica an ordinary member. Returns false outside the primary's site, where none votes. */
export async function promoteToVoter(members: Members, id: MemberId, deadline: CallDeadline): Promise<boolean> {
  const ha = await members.ha.confirmedFor({ deadline });
  const member = ha.state().members.get(id);
  if (member?.isReplica) {
    const name = ha.node.nameOf(id);
    if (!isStreaming(ha.reports.observations(), id)) {
      throw new Problem("conflict", `${name} is not streaming; start it, and wait until it has caught up`);
    }
    if (mustSurviveZone(ha.state()) && !member.zone) {
      throw new Problem("conflict", `The cluster has survive=zone; set zone in [node] on ${name}, and restart pgraft`);
    }
    await proposeRequest(ha, { type: "promote", id });
  }
  if (member) {
    await recordRole(ha, id);
    if (memberOf(ha, id).isRemote) return false;
    if (votersOf(ha).some((voter) => voter.id === id)) return true;
  }
  await members.change({ kind: "promote", id }, deadline);
  return true;
}
