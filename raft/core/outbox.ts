import { memberOf } from "./configuration.ts";
import type { Message, MessageBody, MessageEnvelope } from "./messages.ts";
import { configurationOf, type Core } from "./state.ts";
import type { Incarnation, NodeId, Term } from "./types.ts";

/** Sends a message that need not wait for a disk write. */
export function send(core: Core, to: NodeId, body: MessageBody): void {
  core.outbox.messages.push(
    withEnvelope(core, to, incarnationOf(core, to), core.term, body),
  );
}

/** Sends a message once this node's current state is durable. */
export function sendWhenDurable(
  core: Core,
  to: NodeId,
  body: MessageBody,
): void {
  core.outbox.deferred.push(
    withEnvelope(core, to, incarnationOf(core, to), core.term, body),
  );
}

/** The sender of a request. The reply goes to this incarnation, which the local configuration may not have yet. */
export type Requester = Pick<MessageEnvelope, "from" | "fromIncarnation">;

/** Replies with the given term, because a pre-vote refers to a future term. */
export function sendReply(
  core: Core,
  requester: Requester,
  term: Term,
  body: MessageBody,
): void {
  core.outbox.messages.push(
    withEnvelope(core, requester.from, requester.fromIncarnation, term, body),
  );
}

/** Replies once this node's current state is durable. Used for granted votes and acknowledgements. */
export function sendReplyWhenDurable(
  core: Core,
  requester: Requester,
  body: MessageBody,
): void {
  core.outbox.deferred.push(
    withEnvelope(
      core,
      requester.from,
      requester.fromIncarnation,
      core.term,
      body,
    ),
  );
}

/** Sends a message with a term other than the node's current one. */
export function sendInTerm(
  core: Core,
  to: NodeId,
  term: Term,
  body: MessageBody,
): void {
  core.outbox.messages.push(
    withEnvelope(core, to, incarnationOf(core, to), term, body),
  );
}

/** The receiver's incarnation. If the leader was wiped and added again, the local configuration may be stale. */
function incarnationOf(core: Core, to: NodeId): Incarnation {
  if (to === core.leaderId && to !== core.id) return core.leaderIncarnation;
  return memberOf(configurationOf(core), to)?.incarnation ?? 0;
}

function withEnvelope(
  core: Core,
  to: NodeId,
  toIncarnation: Incarnation,
  term: Term,
  body: MessageBody,
): Message {
  return {
    ...body,
    from: core.id,
    fromIncarnation: core.incarnation,
    to,
    toIncarnation,
    term,
  };
}
