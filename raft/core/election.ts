/**
 * Leader election (paper §5.2), with three additions:
 *
 * - Pre-vote. A node increments its term only after a quorum has said that it would vote for it. So a partitioned node
 *   cannot depose the leader when it returns (dissertation §9.6).
 * - Leader stickiness. A node that has recently heard from its leader rejects candidates (dissertation §4.2.3).
 * - Fast elections. If the leader's process is known to be down, the survivors do not wait for the election timeout.
 *
 * They affect only when an election happens. Safety rests on {@linkcode decideVote}: one durable vote per term, and
 * only for a candidate whose log is up to date.
 *
 * ```text
 * follower --timeout--> pre_candidate --quorum of pre-votes--> candidate --quorum of votes--> leader
 * ```
 *
 * A lost round leads back to follower. As a leader or a vote, the node ID 0 means "none".
 *
 * @module
 */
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
  retryIntervalMs,
} from "./types.ts";

/** Whether this node may become a candidate. */
function mayCampaign(core: Core): boolean {
  const role = localMember(core)?.role ?? committedRole(core);
  if (role !== "voter" && role !== "witness") return false;
  if (core.removedAt !== 0) return false;
  // A leader must be able to append to its log.
  return core.receiving?.stage !== "installing" && !isDiskStalled(core);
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
    scheduleFastRetry(core, retryIntervalMs(core.options));
  }
  becomePreCandidate(core);
  requestVotes(core, "pre_vote");
  tallyPreVotes(core);
}

/** Starts an election without pre-vote, at the leader's request (dissertation §3.10). */
export function startTransferElection(core: Core): void {
  if (!mayCampaign(core)) return;
  becomeCandidate(core, { transfer: true });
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
    // A vote request waits until the new term is durable. A pre-vote changes no state, and names the future term.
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
  // Check this before stickiness, or a removed node would never be told while the cluster has a leader.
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

/**
 * Whether it is too early to consider the request. A node without a configuration may have lost its disk, and could
 * vote twice in one term (docs/internals/rules.md, R34). A pre-vote must be for a term that has not begun.
 */
function isPremature(core: Core, request: VoteRequest): boolean {
  if (configurationOf(core).members.length === 0) return true;
  return request.kind === "pre_vote" && request.term === core.term;
}

/**
 * Whether the candidate is known to have been removed. A removed node gets no more entries, so it may never see its
 * removal, and would campaign forever. A candidate with a newer log may instead be in a configuration not yet seen
 * here.
 */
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
  // The leader itself has asked this candidate to take over.
  if (request.transfer) return false;
  if (core.role === "leader") return true;
  if (core.nowMs >= core.stickyUntilMs) return false;
  // A leader that requests votes has stepped down.
  return core.leaderId !== 0 && core.leaderId !== request.from;
}

/**
 * Handles a vote request that arrives while this node still follows a leader. The candidate's claim that the leader is
 * down is not enough, because only its own link may have failed. So hold the request, and probe the leader.
 */
function considerEarlyVote(core: Core, request: VoteRequest): void {
  const { leaderId } = core;
  const mayVoteEarly = request.early && core.role === "follower" && leaderId !== 0;
  if (!mayVoteEarly) {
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
      campaignIfLeaderDown(core);
      return;
    }
    // A pre-vote is not binding, so nothing is persisted, and several candidates may get one.
    sendReply(core, request, request.term, { kind: "pre_vote_response", granted: true, removedAt: 0 });
    yieldToEarlierMember(core, request);
    return;
  }

  // One vote per term means at most one leader per term. Every committed entry is on a quorum, so requiring an
  // up-to-date log means that the winner has them all (paper §5.4.1).
  if (request.term > core.term) becomeFollower(core, request.term, 0);
  const canVote = core.votedFor === 0 || core.votedFor === request.from;
  if (!canVote || !upToDate) {
    refuseVote(core, request);
    if (!upToDate) campaignIfLeaderDown(core);
    return;
  }

  if (core.role !== "follower") becomeFollower(core, core.term, 0);
  core.votedFor = request.from;
  resetElectionDeadline(core);
  // Without waiting for the disk, a restart could forget this vote, and grant a second one in the same term.
  sendReplyWhenDurable(core, request, { kind: "vote_response", granted: true, removedAt: 0 });
}

/**
 * Breaks a tie in a fast election. If two members' pre-votes cross, both would vote for themselves. So the one with the
 * higher ID abandons its round, but only in its first few tries, because the other may be unable to win.
 */
function yieldToEarlierMember(core: Core, { from }: VoteRequest): void {
  if (!core.fast || core.role !== "pre_candidate") return;
  if (from > core.id || core.fastTries > FAST_TRIES_BEFORE_BACKOFF) return;
  becomeFollower(core, core.term, 0);
  scheduleFastRetry(core, retryIntervalMs(core.options));
}

/** Campaigns at once if the leader is down. Called when this node's log is more up to date than the candidate's. */
function campaignIfLeaderDown(core: Core): void {
  const isLeaderDown = core.role === "follower" && core.gone.has(core.leaderId);
  if (isLeaderDown) core.electionDeadlineMs = core.nowMs;
}

/** Counts a vote or pre-vote. */
export function onVoteResponse(core: Core, response: VoteResponse): void {
  if (isCredibleRemovalNotice(core, response) && core.role !== "leader") {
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

/** Whether a response says that this node was removed, and no configuration in the local log supersedes that. */
export function isCredibleRemovalNotice(core: Core, response: VoteResponse): boolean {
  const reportsRemoval = response.removedAt > 0;
  const coversLocalConfiguration = response.removedAt >= latestConfiguration(core.configurations).index;
  // A local configuration with a higher index, but of an earlier term, was never committed.
  const isFromLaterTerm = response.term > lastTerm(core.log);
  return reportsRemoval && (coversLocalConfiguration || isFromLaterTerm);
}

function tallyPreVotes(core: Core): void {
  const outcome = outcomeOf(core);
  if (outcome === "pending") return;
  if (outcome === "lost") {
    onElectionLost(core);
    return;
  }
  becomeCandidate(core, { transfer: false });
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
 * The state of the election. Peers that are down count as refusals. Otherwise two survivors of three that voted for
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

  // A split vote may depend on a member that was still starting, and missed the request. So retry early.
  const isSplit = [...core.votes.values()].includes(false);
  if (core.fast && isSplit) {
    scheduleFastRetry(core, (1 + nextRandom(core.random)) * retryIntervalMs(core.options));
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
 * Schedules the next fast election. None can be won if a quorum is down, or if only this node cannot reach the
 * leader, so the delay backs off up to the election timeout.
 */
function scheduleFastRetry(core: Core, pauseMs: number): void {
  const doublings = Math.max(0, core.fastTries - FAST_TRIES_BEFORE_BACKOFF);
  const backoffMs = pauseMs * 2 ** doublings;
  core.electionDeadlineMs = core.nowMs + Math.min(backoffMs, core.options.electionTimeoutMs);
}

/**
 * Schedules an election before the timeout, because the leader's process is down or the cluster is new. Members start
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
  const self = localMember(core);
  let rank = 0;
  for (const member of configurationOf(core).members) {
    if (member.id === core.id || member.role === "learner" || core.gone.has(member.id)) continue;
    const goesFirst = member.role === self?.role ? member.id < core.id : self?.role === "witness";
    if (goesFirst) rank++;
  }
  return rank;
}

/** Handles the held vote requests after a probe found the leader's process down. */
export function grantHeldVotes(core: Core): void {
  const held: VoteRequest[] = [...core.heldVotes.values()];
  core.heldVotes.clear();
  for (const request of held) onVoteRequest(core, request);
}
