import { nextRandom } from "../../base/mod.ts";
import { isConfigurationCommitted } from "./commit.ts";
import { configurationAt, latestConfiguration, memberOf, votersOf } from "./configuration.ts";
import { isUpToDate, lastIndex, lastTerm } from "./log.ts";
import type { VoteRequest, VoteResponse } from "./messages.ts";
import { refuseVote, sendInTerm, sendReply, sendReplyWhenDurable, sendWhenDurable } from "./outbox.ts";
import { countVotes } from "./quorum.ts";
import { becomeCandidate, becomeFollower, becomeLeader, becomePreCandidate } from "./roles.ts";
import { configurationOf, type Core, isDiskStalled, localMember, resetElectionDeadline } from "./state.ts";
import {
  FAST_ELECTION_STEP_MS,
  FAST_RETRY_MAX_MS,
  FAST_RETRY_MIN_MS,
  FAST_TRIES_BEFORE_BACKOFF,
  type MemberRole,
} from "./types.ts";

/** Whether this node may become a candidate. */
function mayCampaign(core: Core): boolean {
  const role = localMember(core)?.role ?? committedRole(core);
  return (role === "voter" || role === "witness") && core.removedAt === 0 && core.receiving?.stage !== "installing" &&
    !isDiskStalled(core);
}

/**
 * This node's role in the committed configuration. A node whose removal is uncommitted must still campaign: it may be
 * the only one with that entry, and then no other node can win (dissertation §4.2.2).
 */
function committedRole(core: Core): MemberRole | undefined {
  const { configuration } = configurationAt(core.configurations, core.commit);
  const member = memberOf(configuration, core.id);
  return member?.incarnation === core.incarnation ? member.role : undefined;
}

/** Starts a pre-vote round, or only restarts the election timeout if this node may not campaign. */
export function startElection(core: Core): void {
  resetElectionDeadline(core);
  if (!mayCampaign(core)) {
    becomeFollower(core, core.term, 0);
    return;
  }
  if (core.fast) {
    core.fastTries += 1;
    scheduleFastRetry(core, core.options.heartbeatIntervalMs);
  }
  becomePreCandidate(core);
  requestVotes(core, "pre_vote");
  tallyPreVotes(core);
}

/** Starts an election without pre-vote, at the leader's request (dissertation §3.10). */
export function startTransferElection(core: Core): void {
  if (!mayCampaign(core)) return;
  becomeCandidate(core, true);
  resetElectionDeadline(core);
  requestVotes(core, "vote");
}

function requestVotes(core: Core, kind: "pre_vote" | "vote"): void {
  const body = {
    kind,
    lastIndex: lastIndex(core.log),
    lastTerm: lastTerm(core.log),
    early: core.fast,
    transfer: core.transferElection,
  };
  for (const voter of votersOf(configurationOf(core))) {
    if (voter === core.id) continue;
    if (kind === "vote") sendWhenDurable(core, voter, body);
    else sendInTerm(core, voter, core.term + 1, body);
  }
}

/** Handles a vote or pre-vote request (paper §5.2, §5.4.1; dissertation §9.6). */
export function onVoteRequest(core: Core, request: VoteRequest): void {
  if (request.term < core.term || isPremature(core, request)) {
    refuseVote(core, request);
    return;
  }
  if (isRemoved(core, request)) {
    replyRemoved(core, request);
    return;
  }
  if (isBoundToLeader(core, request)) {
    considerEarlyVote(core, request);
    return;
  }
  decideVote(core, request);
}

/** A node without a configuration grants no vote (docs/internals/rules.md, R34). A pre-vote must be for a new term. */
function isPremature(core: Core, request: VoteRequest): boolean {
  if (configurationOf(core).members.length === 0) return true;
  return request.kind === "pre_vote" && request.term === core.term;
}

/** Whether the candidate is missing from the committed configuration, and its log is behind. */
function isRemoved(core: Core, request: VoteRequest): boolean {
  if (!isConfigurationCommitted(core)) return false;
  const member = memberOf(configurationOf(core), request.from);
  if (member?.incarnation === request.fromIncarnation) return false;
  return !isUpToDate(core.log, request.lastIndex, request.lastTerm);
}

function replyRemoved(core: Core, request: VoteRequest): void {
  sendReply(core, request, core.term, {
    kind: request.kind === "vote" ? "vote_response" : "pre_vote_response",
    granted: false,
    removedAt: latestConfiguration(core.configurations).index,
  });
}

/** Leader stickiness: while its leader is alive, a voter changes neither term nor vote (dissertation §4.2.3). */
function isBoundToLeader(core: Core, request: VoteRequest): boolean {
  if (request.transfer) return false;
  if (core.role === "leader") return true;
  if (core.nowMs >= core.stickyUntilMs) return false;
  // A leader that requests votes has stepped down.
  return core.leaderId !== 0 && core.leaderId !== request.from;
}

/** Votes before leader stickiness has expired only if this node itself finds the leader's process gone. */
function considerEarlyVote(core: Core, request: VoteRequest): void {
  const { leaderId } = core;
  const possible = request.early && core.role === "follower" && leaderId !== 0;
  if (!possible) {
    refuseVote(core, request);
    return;
  }
  if (core.gone.has(leaderId)) {
    decideVote(core, request);
    return;
  }
  core.heldVotes.set(request.from, request);
  core.outbox.probes.push(leaderId);
}

/** Grants or refuses the vote, based only on the log and on the vote already cast. */
function decideVote(core: Core, request: VoteRequest): void {
  const upToDate = isUpToDate(core.log, request.lastIndex, request.lastTerm);
  if (request.kind === "pre_vote") {
    if (!upToDate) {
      refuseVote(core, request);
      campaignIfLeaderGone(core);
      return;
    }
    sendReply(core, request, request.term, { kind: "pre_vote_response", granted: true, removedAt: 0 });
    yieldToEarlierMember(core, request);
    return;
  }
  if (request.term > core.term) becomeFollower(core, request.term, 0);
  const free = core.votedFor === 0 || core.votedFor === request.from;
  if (!free || !upToDate) {
    refuseVote(core, request);
    if (!upToDate) campaignIfLeaderGone(core);
    return;
  }
  if (core.role !== "follower") becomeFollower(core, core.term, 0);
  core.votedFor = request.from;
  resetElectionDeadline(core);
  sendReplyWhenDurable(core, request, { kind: "vote_response", granted: true, removedAt: 0 });
}

/**
 * On a busy machine, two members' pre-votes cross, and both would vote for themselves. The one with the higher ID gives
 * up its round. It does so only in its first tries, because the other may be unable to win.
 */
function yieldToEarlierMember(core: Core, { from }: VoteRequest): void {
  if (!core.fast || core.role !== "pre_candidate" || from > core.id || core.fastTries > FAST_TRIES_BEFORE_BACKOFF) {
    return;
  }
  becomeFollower(core, core.term, 0);
  scheduleFastRetry(core, core.options.heartbeatIntervalMs);
}

/** Campaigns at once if the leader is gone. Called when this node's log is more up to date than the candidate's. */
function campaignIfLeaderGone(core: Core): void {
  const idle = core.role === "follower" && core.gone.has(core.leaderId);
  if (idle) core.electionDeadlineMs = core.nowMs;
}

/** Counts a vote or pre-vote. */
export function onVoteResponse(core: Core, response: VoteResponse): void {
  const ownIndex = latestConfiguration(core.configurations).index;
  // A configuration with a higher index, but of an earlier term, was never committed.
  const isNews = response.removedAt > 0 && (response.removedAt >= ownIndex || response.term > lastTerm(core.log));
  if (isNews && core.role !== "leader") {
    core.removedAt = response.removedAt;
    becomeFollower(core, core.term, 0);
    return;
  }
  const expected = core.role === "pre_candidate" ? "pre_vote_response" : "vote_response";
  if (response.kind !== expected) return;
  if (core.role === "pre_candidate") {
    // A granted pre-vote carries the next term; a refused one carries the voter's current term.
    if (response.granted && response.term !== core.term + 1) return;
    core.votes.set(response.from, response.granted);
    tallyPreVotes(core);
    return;
  }
  if (core.role !== "candidate" || response.term !== core.term) return;
  core.votes.set(response.from, response.granted);
  tallyVotes(core);
}

function tallyPreVotes(core: Core): void {
  const outcome = outcomeOf(core);
  if (outcome === "pending") return;
  if (outcome === "lost") {
    onElectionLost(core);
    return;
  }
  becomeCandidate(core, false);
  // All votes must reach disk first, so even a fast election gets the full timeout.
  resetElectionDeadline(core);
  requestVotes(core, "vote");
}

/** Counts the candidate's own vote, which is durable now. */
export function onOwnVoteDurable(core: Core): void {
  if (core.role !== "candidate") return;
  const { term, votedFor } = core.durableHardState;
  if (term !== core.term || votedFor !== core.id) return;
  core.votes.set(core.id, true);
  tallyVotes(core);
}

/**
 * The state of the election. Peers that are gone count as refusals. Otherwise two survivors of three that voted for
 * themselves would both wait a whole timeout for the dead node's vote.
 */
function outcomeOf(core: Core): ReturnType<typeof countVotes> {
  const votes = new Map(core.votes);
  for (const id of core.gone) if (!votes.has(id)) votes.set(id, false);
  return countVotes(votersOf(configurationOf(core)), votes);
}

function tallyVotes(core: Core): void {
  const outcome = outcomeOf(core);
  if (outcome === "won") return becomeLeader(core);
  if (outcome === "lost") return onElectionLost(core);
  // A split vote while a member is still starting: that one has missed the request, and will never answer it.
  if (core.fast && [...core.votes.values()].includes(false)) {
    scheduleFastRetry(core, (1 + nextRandom(core.random)) * core.options.heartbeatIntervalMs);
  }
}

/** Becomes a follower after a lost election. A fast election is retried soon. */
function onElectionLost(core: Core): void {
  becomeFollower(core, core.term, 0);
  if (!core.fast) return;
  const span = FAST_RETRY_MAX_MS - FAST_RETRY_MIN_MS;
  scheduleFastRetry(core, FAST_RETRY_MIN_MS + nextRandom(core.random) * span);
}

/**
 * Schedules the next fast election. None can be won if a majority is gone, or if only this node cannot reach the
 * leader, so the delay backs off up to the election timeout.
 */
function scheduleFastRetry(core: Core, pauseMs: number): void {
  const doublings = Math.max(0, core.fastTries - FAST_TRIES_BEFORE_BACKOFF);
  const grownMs = pauseMs * 2 ** doublings;
  core.electionDeadlineMs = core.nowMs + Math.min(grownMs, core.options.electionTimeoutMs);
}

/**
 * Schedules an election before the timeout, because the leader's process is gone or the cluster is new. Members start
 * one after the other, so that the first wins.
 */
export function scheduleFastElection(core: Core): void {
  if (!mayCampaign(core)) return;
  core.fast = true;
  const startMs = core.nowMs + rankOf(core) * FAST_ELECTION_STEP_MS;
  core.electionDeadlineMs = Math.min(core.electionDeadlineMs, startMs);
}

/** The number of members that campaign before this one: voters before witnesses, then by id. */
function rankOf(core: Core): number {
  const own = localMember(core);
  let rank = 0;
  for (const member of configurationOf(core).members) {
    const out = member.id === core.id || member.role === "learner" || core.gone.has(member.id);
    if (out) continue;
    const before = member.role === own?.role ? member.id < core.id : own?.role === "witness";
    if (before) rank++;
  }
  return rank;
}

/** Handles the held vote requests after a probe found the leader's process gone. */
export function grantHeldVotes(core: Core): void {
  const held: VoteRequest[] = [...core.heldVotes.values()];
  core.heldVotes.clear();
  for (const request of held) onVoteRequest(core, request);
}
