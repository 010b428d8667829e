/**
 * Relays the packets of an open session. This is the hot path: it allocates nothing for an ordinary packet.
 *
 * @module
 */
import {
  bytesOfRawText,
  encodeRawMessage,
  rawIntegerAt,
  type RawText,
  rawTextOf,
} from "../../../../pg/protocol/mod.ts";
import { credentialOf } from "../scripts/log_in.ts";
import { STALE_STATEMENT } from "../scripts/statements.ts";
import { type ClientRefusal, encodeClientRefusal } from "../wire/startup.ts";
import { SOCKET_ERROR } from "../io/libc.ts";
import { POLL_EVENT, type Socket } from "../io/sockets.ts";
import type { ReadableSession, Session } from "./state.ts";

/**
 * After authentication a server sends more than this at once: its parameters and ReadyForQuery. Earlier messages are
 * shorter, except for the TLS certificate. PostgreSQL 15 with a small certificate sends 783 bytes, challenges of 65 and
 * 115, and finally 491.
 */
const LONG_RESPONSE_BYTES = 300;
/** The number of long server responses in a TLS login: the certificate, and the one after authentication. */
const TLS_LONG_RESPONSES = 2;

// A move can't keep a backend's process ID, its `currval`, or a prepared statement that no longer fits the schema. Most
// clients never notice. The constants below are for one that does.

/** The routine field of PostgreSQL's error that `currval` or `lastval` is not defined yet. */
const NO_SEQUENCE_VALUE = /\0C55000\0[^]*\0R(?:currval_oid|lastval)\0/;
/** Ends a moved session that asks for a sequence's value. */
const LOST_SEQUENCE_VALUE = {
  code: "57P01",
  message: "pgraft: this session has moved to another server, which does not have its currval() and lastval()",
  hint: "Connect again. Earlier statements have had their effect.",
} as const;

/** Ends a moved session whose client uses a stale statement a second time, or asks for its description. */
const LOST_STATEMENT: ClientRefusal = {
  code: "57P01",
  message:
    "pgraft: this session has moved to another server, where one of its statements could not be prepared as it was",
  hint: LOST_SEQUENCE_VALUE.hint,
};
const MAX_STALE_ERRORS = 1000;

/** Drivers know this error by its code and routine, and prepare the statement again. */
const STALE_PLAN = encodeRawMessage(
  "E",
  "SERROR\0VERROR\0C0A000\0Mcached plan must not change result type\0" +
    "DThe statement no longer fitted the schema when the session moved to another server.\0RRevalidateCachedQuery\0\0",
);

export function startRelay(session: Session, server: Socket): void {
  const { loop: { nowMs }, client } = session;
  // The deadline is for the login slot: the end of an encrypted login may go undetected, and a server may never answer.
  session.enter("open");
  session.lastTrafficMs = nowMs;
  // The client's first packet may have been forwarded already.
  session.hasAsked = true;
  client.watch(POLL_EVENT.readable);
  server.watch(POLL_EVENT.readable);
}

/** Goes on relaying after a script or a hold, first with what was read meanwhile. */
export function resumeRelay(session: Session, server: Socket, forClient: RawText = ""): void {
  startRelay(session, server);
  relayText(session, forClient, true);
}

/** Relays the bytes that a script has read but not consumed. */
export function relayText(session: Session, text: RawText, isServer: boolean): void {
  if (text !== "" && session.stage === "open") relayBytes(session, bytesOfRawText(text), text.length, isServer);
}

/** Handles the events of an open session's client socket, or of its server socket. */
export function onRelayEvents(session: Session, events: number, isServer: boolean): void {
  const { loop, client, server } = session;
  if (!server) return;
  const from = isServer ? server : client;
  const to = isServer ? client : server;
  if (events & POLL_EVENT.writable) {
    flush(session, from, to);
    if (session.stage !== "open") return;
  }
  if (!(events & POLL_EVENT.readable)) {
    // A server that has hung up may have sent more than its client has read so far.
    if (!isServer && events & POLL_EVENT.broken) session.close();
    return;
  }
  if (!isServer && (loop.isEnding && endIfIdle(session) || loop.onTraffic?.(session))) return;
  const got = from.receive();
  if (got > 0) {
    relayBytes(session, loop.poller.buffer, got, isServer);
    if (isServer && session.stage === "open") loop.onTraffic?.(session);
  } else if (got === 0) {
    // After a half-close, the other direction stays open.
    from.hasEnded = true;
    from.toggle(POLL_EVENT.readable, false);
    if (to.pending === null) endWriting(session, from, to);
  } else if (got === SOCKET_ERROR) session.close();
}

/** Ends a session that is between transactions, because the router stops. Returns whether it did. */
export function endIfIdle(session: Session): boolean {
  if (!session.isIdle) return false;
  terminateForShutdown(session);
  return true;
}

export function terminateForShutdown(session: Session): void {
  session.terminate("shutdown", {
    code: "57P01",
    message: "pgraft: this router is stopping",
    hint: session.outcomeHint,
  });
}

/** Forwards bytes, as many as the other side accepts. Nothing may be pending for that side. */
function relayBytes(session: Session, bytes: Uint8Array, got: number, isServer: boolean): void {
  const { loop, client, server, readable } = session;
  if (server === null) return;
  session.lastTrafficMs = loop.nowMs;
  const side = isServer ? 1 : 0;
  loop.bytes[side] = (loop.bytes[side] ?? 0) + got;
  const size = readable ? parseTraffic(session, readable, bytes, got, isServer) : got;
  if (session.hasLogin) trackLogin(session, isServer, got);
  if (!isServer) return send(session, client, server, bytes, size);
  if (readable?.pendingParameterStatus || readable?.backend.suspects?.length) {
    sendAmended(session, readable, server, rawTextOf(bytes, 0, size));
  } else send(session, server, client, bytes, size);
  if (size < got && session.stage === "open") session.terminate("cancelled_wait");
}

/** Returns how many of the bytes may be forwarded. */
function parseTraffic(
  session: Session,
  readable: ReadableSession,
  bytes: Uint8Array,
  got: number,
  isServer: boolean,
): number {
  const { frontend, backend } = readable;
  if (isServer) {
    const size = backend.parse(bytes, got);
    frontend.discountCopySyncs(backend);
    readable.hasNewStyle ||= backend.hasNewStyle && frontend.hasPrepared;
    backend.hasNewStyle = false;
    return size;
  }
  const { nowMs, round } = session.loop;
  if (frontend.isIdle(backend) && !round?.cursors.has(session)) session.busySinceMs = nowMs;
  readable.inspected = null;
  frontend.parse(bytes, got);
  return got;
}

/** Sends as many bytes as the other side accepts. */
function send(session: Session, from: Socket, to: Socket, bytes: Uint8Array, size: number): void {
  const sent = size === 0 ? 0 : to.send(bytes, size);
  if (sent === size) return;
  if (sent === SOCKET_ERROR) return session.close();
  // Backpressure: stop reading until the other side has accepted the rest.
  to.pending = new Uint8Array(bytes.subarray(sent, size));
  to.lastWriteMs = session.loop.nowMs;
  to.toggle(POLL_EVENT.writable, true);
  from.toggle(POLL_EVENT.readable, false);
}

/** Writes pending bytes to `to`. Resumes reading `from` once all are written. */
function flush(session: Session, to: Socket, from: Socket): void {
  const { pending } = to;
  if (pending === null) return;
  const sent = to.send(pending);
  if (sent === SOCKET_ERROR) return session.close();
  if (sent > 0) to.lastWriteMs = session.lastTrafficMs = session.loop.nowMs;
  to.pending = sent < pending.length ? pending.subarray(sent) : null;
  if (to.pending) return;
  to.toggle(POLL_EVENT.writable, false);
  if (from.hasEnded) endWriting(session, from, to);
  else from.toggle(POLL_EVENT.readable, true);
}

function endWriting(session: Session, from: Socket, to: Socket): void {
  if (to.hasEnded && from.pending === null) return session.close();
  // The server gets no TLS alert. It might exit without reading it, which resets the connection and discards results.
  if (to === session.client) to.tls?.shutdown();
  // With client_connection_check_interval, a half-close aborts the statement. The sweep forwards it when results stop.
  else if (session.readable && session.hasUnansweredRequest && !session.hasLogin) return;
  to.endWriting();
}

/** Detects from the relayed traffic when the server has authenticated a session. */
function trackLogin(session: Session, isServer: boolean, size: number): void {
  const { readable } = session;
  session.isClientsTurn = isServer || readable?.frontend.framing.isBetweenMessages === false;
  if (readable) {
    const { frontend, backend } = readable;
    if (backend.readyCount === 0 && !backend.framing.isLost) return;
    // The session can be cancelled from now on.
    session.hasKey = true;
    session.loop.shared.countKey(backend, 1);
    readable.credential ??= credentialOf(backend.challenges ?? [], frontend.responses ?? []);
    backend.challenges = frontend.responses = null;
    session.releaseLoginSlot();
  } else if (!isServer) session.hasAsked = true;
  else if (session.hasAsked && size >= LONG_RESPONSE_BYTES) {
    session.hasAsked = false;
    if (++session.longResponses === TLS_LONG_RESPONSES) session.releaseLoginSlot();
  }
}

/**
 * Sends a moved session's answer after the parameters that have changed, and amends the errors that the move has
 * caused.
 */
function sendAmended(session: Session, readable: ReadableSession, server: Socket, answer: RawText): void {
  const { staleErrors, backend } = readable;
  let [text, copied] = [readable.pendingParameterStatus, 0];
  let loss: ClientRefusal | null = null;
  readable.pendingParameterStatus = "";
  for (const start of backend.suspects?.splice(0) ?? []) {
    const message = answer.slice(start, start + 1 + rawIntegerAt(answer, start + 1));
    const [isStale, id] = STALE_STATEMENT.exec(message) ?? [];
    if (!isStale && !NO_SEQUENCE_VALUE.test(message)) continue;
    text += answer.slice(copied, start);
    // A driver that does not prepare the statement again would otherwise get the error for good.
    if (!id || staleErrors.includes(id) || staleErrors.push(id) > MAX_STALE_ERRORS) {
      loss = isStale ? LOST_STATEMENT : LOST_SEQUENCE_VALUE;
    }
    if (loss) break;
    text += STALE_PLAN;
    copied = start + message.length;
  }
  text += loss ? rawTextOf(encodeClientRefusal(loss)) : answer.slice(copied);
  send(session, server, session.client, bytesOfRawText(text), text.length);
  if (loss && session.stage === "open") session.terminate("lost_state");
}
