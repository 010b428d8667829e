/**
 * Cancels a statement that no server has seen. While a session is held for a planned stop, its client's next request
 * waits unread in the socket, so the router itself must discard it and respond.
 *
 * @module
 */
import {
  bytesOfRawText,
  errorResponse,
  type RawText,
  rawTextOf,
  READY_FOR_QUERY,
} from "../../../../pg/protocol/mod.ts";
import { WOULD_BLOCK } from "../io/libc.ts";
import type { Session } from "../state/session.ts";
import { FrontendParser } from "../wire/frontend_parser.ts";
import { snapshotOfSession } from "./inspecting.ts";

const QUERY_CANCELED = "57014";
const CANCELLED = "canceling statement due to user request";
const BEGINS_TRANSACTION = /(?:begin|start)\b/i;

/**
 * Cancels what the client of a held session has sent, if anything. No server has seen it. If it is one complete request
 * that begins no transaction, the router answers as a server would. Otherwise the session ends, because what follows
 * would run outside its transaction.
 */
export function cancelUnsentRequest(session: Session): void {
  const { client } = session;
  const { buffer } = session.loop.poller;
  const size = client.receive();
  // The client has sent nothing or has disconnected, so there is nothing to cancel.
  if (size <= 0) return;
  const sent = new FrontendParser();
  sent.parse(buffer, size);
  // A new parser has already counted one request, the startup packet.
  const isOneRequest = sent.requestCount === 2 && !sent.isUnsynced && sent.framing.isBetweenMessages;
  // Copy the request before the next read overwrites the buffer.
  const request = rawTextOf(buffer, 0, size);
  const isAlone = isOneRequest && client.receive() === WOULD_BLOCK;

  if (!isAlone || mayBeginTransaction(session, request)) {
    return session.terminate("not_moved", {
      code: QUERY_CANCELED,
      message: `pgraft: ${CANCELLED}, while a transaction or pipeline was waiting for a switchover or restart`,
      hint: "None of its statements were executed. Reconnect and try again.",
    });
  }
  const answer = errorResponse({ severity: "ERROR", sqlState: QUERY_CANCELED, message: CANCELLED }) + READY_FOR_QUERY;
  if (!client.sendAtOnce(bytesOfRawText(answer))) session.close();
}

/** Whether a request, or a prepared statement that it names, may begin a transaction. */
function mayBeginTransaction(session: Session, request: RawText): boolean {
  const snapshot = snapshotOfSession(session);
  // Without a snapshot the prepared statements are unknown, so assume the worst.
  if (!snapshot || BEGINS_TRANSACTION.test(request)) return true;
  // Statement names end with a NUL byte. Other fields may match too, which errs on the safe side.
  const names = new Set(request.split("\0"));
  return snapshot.statements.some(({ name, text }) => names.has(name) && BEGINS_TRANSACTION.test(text));
}
