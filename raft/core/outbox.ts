/**
 * Addresses outgoing messages and queues them for the driver.
 *
 * A message that promises something about this node's state, such as a vote or an acknowledgement, must use a
 * `WhenDurable` variant. Otherwise a crash could make the node forget a promise that another has relied on.
 *
 * @module
 */
import { memberOf } from "./configuration.ts";
import type { ReadRefusal } from "./effects.ts";
import type { Message, MessageBody, MessageEnvelope, VoteRequest } from "./messages.ts";
import { configurationOf, type Core, type LeaderState, type PendingRead } from "./state.ts";
import type { Incarnation, NodeId, Term } from "./types.ts";

/** Sends a message that need not wait for a disk write. */
export function send(core: Core, to: NodeId, body: MessageBody): void {
  core.outbox.messages.push(withEnvelope(core, to, incarnationOf(core, to), core.term, body));
}

/** Sends a message once this node's current state is durable. */
export function sendWhenDurable(core: Core, to: NodeId, body: MessageBody): void {
  core.outbox.deferred.push(withEnvelope(core, to, incarnationOf(core, to), core.term, body));
}

/** The sender of a request. The reply goes to this incarnation, which the local configuration may not have yet. */
export type Requester = Pick<MessageEnvelope, "from" | "fromIncarnation">;

/** Replies with the given term, because a pre-vote refers to a future term. */
export function sendReply(core: Core, requester: Requester, term: Term, body: MessageBody): void {
  core.outbox.messages.push(withEnvelope(core, requester.from, requester.fromIncarnation, term, body));
}

/** Replies once this node's current state is durable. Used for granted votes and acknowledgements. */
export function sendReplyWhenDurable(core: Core, requester: Requester, body: MessageBody): void {
  core.outbox.deferred.push(withEnvelope(core, requester.from, requester.fromIncarnation, core.term, body));
}

/** Sends a message with a term other than the node's current one. */
export function sendInTerm(core: Core, to: NodeId, term: Term, body: MessageBody): void {
  core.outbox.messages.push(withEnvelope(core, to, incarnationOf(core, to), term, body));
}

/** The receiver's incarnation. If the leader was wiped and added again, the local configuration may be stale. */
function incarnationOf(core: Core, to: NodeId): Incarnation {
  if (to === core.leaderId && to !== core.id) return core.leaderIncarnation;
  return memberOf(configurationOf(core), to)?.incarnation ?? 0;
}

function withEnvelope(core: Core, to: NodeId, toIncarnation: Incarnation, term: Term, body: MessageBody): Message {
  return { ...body, from: core.id, fromIncarnation: core.incarnation, to, toIncarnation, term };
}

/** Refuses a local or a forwarded read. */
export function refuseRead(core: Core, read: PendingRead, reason: ReadRefusal): void {
  const { requestId, from } = read;
  if (from === 0) {
    core.outbox.reads.push({ kind: "refused", requestId, reason });
    return;
  }
  send(core, from, { kind: "read_index_response", requestId, index: 0 });
}

/** Refuses every read that a leader had not confirmed. */
export function refuseReads(core: Core, leader: LeaderState, reason: ReadRefusal): void {
  for (const round of leader.readRounds) {
    for (const read of round.reads) refuseRead(core, read, reason);
  }
  for (const read of leader.queuedReads) refuseRead(core, read, reason);
  leader.readRounds.length = 0;
  leader.queuedReads.length = 0;
}

/** Refuses a vote or pre-vote, in the node's own term. */
export function refuseVote(core: Core, request: VoteRequest): void {
  sendReply(core, request, core.term, {
    kind: request.kind === "vote" ? "vote_response" : "pre_vote_response",
    granted: false,
    removedAt: 0,
  });
}

/** Refuses the vote requests that were waiting for a probe of the leader. */
export function refuseHeldVotes(core: Core): void {
  if (core.heldVotes.size === 0) return;
  for (const request of core.heldVotes.values()) refuseVote(core, request);
  core.heldVotes.clear();
}
