/**
 * Addresses outgoing messages and queues them for the driver.
 *
 * A message that promises something about this node's state, such as a vote or an acknowledgement, must use a
 * `WhenDurable` variant. Otherwise a crash could make the node forget a promise that another has relied on.
 *
 * Messages are addressed to an incarnation, which identifies one data directory of a member. The member drops those
 * that were meant for a directory that it no longer has.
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

/** Sends a message with a term other than the node's current one, as a pre-vote request needs. */
export function sendInTerm(core: Core, to: NodeId, term: Term, body: MessageBody): void {
  core.outbox.messages.push(withEnvelope(core, to, incarnationOf(core, to), term, body));
}

/** Returns the receiver's incarnation, or 0 if it is unknown. Every incarnation accepts a message addressed to 0. */
function incarnationOf(core: Core, to: NodeId): Incarnation {
  // Prefer what the leader's messages said: if it was wiped and added again, the local configuration may be stale.
  if (to === core.leaderId && to !== core.id) return core.leaderIncarnation;
  return memberOf(configurationOf(core), to)?.incarnation ?? 0;
}

function withEnvelope(core: Core, to: NodeId, toIncarnation: Incarnation, term: Term, body: MessageBody): Message {
  return { ...body, from: core.id, fromIncarnation: core.incarnation, to, toIncarnation, term };
}

/** Refuses a local or a forwarded read. */
export function refuseRead(core: Core, read: PendingRead, reason: ReadRefusal): void {
  const { requestId, from } = read;
  const isLocal = from === 0;
  if (isLocal) {
    core.outbox.reads.push({ kind: "refused", requestId, reason });
    return;
  }
  // On the wire, index 0 stands for any refusal. The reason is not transmitted.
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

/** Refuses the vote requests that were held back while the transport checked whether the leader is down. */
export function refuseHeldVotes(core: Core): void {
  if (core.heldVotes.size === 0) return;
  for (const request of core.heldVotes.values()) refuseVote(core, request);
  core.heldVotes.clear();
}
