import {
  type ClientRefusal,
  encodeClientRefusal,
  isBetweenMessages,
} from "../wire/mod.ts";
import type { SessionEndReason } from "./messages.ts";
import {
  closeRouterSession,
  logRateLimited,
  type RouterLoop,
  type RouterSession,
} from "./state.ts";

/** A close with unread data resets the connection, and the client may then not get the error. */
const MAX_DISCARDED_READS = 16;

/** Terminates an established session and counts the reason. The client gets the error if it can take a message. */
export function terminateSession(
  loop: RouterLoop,
  session: RouterSession,
  reason: SessionEndReason,
  error: ClientRefusal | null = null,
): void {
  loop.counters.ended[reason] += 1;
  const { from, target, portKind, parser, client } = session;
  if (error && parser && isBetweenMessages(parser) && !client.pending) {
    const bytes = encodeClientRefusal(error);
    loop.sockets.send(client.fd, bytes, bytes.length);
    for (let left = MAX_DISCARDED_READS; left > 0; left--) {
      if (loop.sockets.receive(client.fd, loop.buffer) <= 0) break;
    }
  }
  closeRouterSession(loop, session);
  const level = reason === "cancelled_wait"
    ? "warning"
    : reason === "not_moved"
    ? "info"
    : "debug";
  logRateLimited(loop, level, "The router terminated a session", {
    client: from,
    door: portKind,
    member: target?.member ?? 0,
    reason,
    ...error && { detail: error.message },
  });
}

/** Whether a request of the session has reached its server, and its answer has not come. */
export function hasUnansweredRequest(
  { parser, readable }: RouterSession,
): boolean {
  return !parser || !readable || readable.frontend.isUnsynced ||
    readable.frontend.requestCount > parser.readyCount;
}

/** Tells a client what has become of its statement. */
export function outcomeHint(session: RouterSession): string {
  return hasUnansweredRequest(session)
    ? "The outcome of the running statement is unknown. Connect again."
    : "No statement was running. Connect again.";
}
