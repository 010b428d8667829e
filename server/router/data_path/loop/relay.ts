/**
 * Relays the packets of an open session. This is the hot path, and must allocate nothing for an ordinary packet: no
 * closure, array, object or subarray. That is why its functions pass a buffer and a size.
 *
 * @module
 */
import { bytesOfRawText, type RawText, rawTextOf } from "../../../../pg/protocol/mod.ts";
import { SOCKET_ERROR } from "../io/libc.ts";
import { POLL_EVENT, type Socket } from "../io/sockets.ts";
import { BYTES_FROM } from "../state/loop_state.ts";
import type { ProtocolState } from "../state/protocol_state.ts";
import type { Session } from "../state/session.ts";
import { amendResponse } from "./move_errors.ts";

/** The side of a session that bytes or events come from. */
type Side = "client" | "server";

/** Puts a session into the `open` stage, and starts reading both sockets. */
export function startRelay(session: Session, server: Socket): void {
  const { loop, client } = session;
  // The deadline is for the login slot: the end of an encrypted login may go undetected, and a server may never answer.
  session.enter("open");
  session.lastTrafficMs = loop.nowMs;
  client.watch(POLL_EVENT.readable);
  server.watch(POLL_EVENT.readable);
}

/** Resumes relaying after a script or a hold, first with what was read meanwhile. */
export function resumeRelay(session: Session, server: Socket, forClient: RawText = ""): void {
  startRelay(session, server);
  relayText(session, forClient, "server");
}

/** Relays the bytes that a script has read but not consumed. */
export function relayText(session: Session, text: RawText, side: Side): void {
  if (text !== "" && session.stage === "open") relayBytes(session, bytesOfRawText(text), text.length, side);
}

/** Handles the events of an open session's client socket, or of its server socket. */
export function onRelayEvents(session: Session, events: number, side: Side): void {
  const { loop, client, server } = session;
  if (!server) return;
  const isServer = side === "server";
  const from = isServer ? server : client;
  const to = isServer ? client : server;
  if (events & POLL_EVENT.writable) {
    // This socket accepts data again, so here it is the destination of what the other side has sent.
    flush(session, from, to);
    if (session.stage !== "open") return;
  }
  if (!(events & POLL_EVENT.readable)) {
    // A server that has hung up may have sent more than its client has read so far.
    if (!isServer && events & POLL_EVENT.broken) session.close();
    return;
  }
  if (!isServer) {
    // Both checks precede the read, so that a request which must not reach this server stays in its socket.
    if (loop.isShuttingDown && terminateIfIdle(session)) return;
    if (loop.onTraffic?.(session)) return;
  }

  const received = from.receive();
  if (received > 0) {
    relayBytes(session, loop.poller.buffer, received, side);
    // The response may have left the session idle, which a planned stop or an eviction waits for.
    if (isServer && session.stage === "open") loop.onTraffic?.(session);
  } else if (received === 0) {
    // After a half-close, the other direction stays open.
    from.hasEnded = true;
    from.removeInterest(POLL_EVENT.readable);
    if (to.pending === null) endWriting(session, from, to);
  } else if (received === SOCKET_ERROR) session.close();
}

/** Ends a session that is between transactions, because the router stops. Returns whether it did. */
export function terminateIfIdle(session: Session): boolean {
  if (!session.isIdle) return false;
  terminateForShutdown(session);
  return true;
}

/** Ends a session in any state, with the SQLSTATE that PostgreSQL sends when it shuts down. */
export function terminateForShutdown(session: Session): void {
  session.terminate("shutdown", {
    code: "57P01",
    message: "pgraft: this router is stopping",
    hint: session.outcomeHint,
  });
}

/** Counts forwarded bytes, and restarts the session's idle time. */
export function recordTraffic(session: Session, side: Side, size: number): void {
  const { loop } = session;
  session.lastTrafficMs = loop.nowMs;
  if (session.isSelfTest) return;
  const counter = side === "server" ? BYTES_FROM.server : BYTES_FROM.client;
  loop.bytes[counter] = (loop.bytes[counter] ?? 0) + size;
}

/** Forwards bytes, as many as the other side accepts. Nothing may be pending for that side. */
function relayBytes(session: Session, bytes: Uint8Array, received: number, side: Side): void {
  const { client, server, protocol } = session;
  if (server === null) return;
  recordTraffic(session, side, received);

  if (side === "client") {
    if (protocol) parseClientBytes(session, protocol, bytes, received);
    if (session.isLoggingIn) trackLogin(session, side, received);
    return send(session, client, server, bytes, received);
  }

  const size = protocol ? protocol.parseServerBytes(bytes, received) : received;
  if (session.isLoggingIn) trackLogin(session, side, received);
  if (protocol?.mustAmendResponse) {
    sendAmended(session, protocol, server, rawTextOf(bytes, 0, size));
  } else {
    send(session, server, client, bytes, size);
  }
  // The parser cuts a response short if the rest would report success for a commit that no standby may have.
  if (size < received && session.stage === "open") session.terminate("cancelled_wait");
}

function parseClientBytes(session: Session, protocol: ProtocolState, bytes: Uint8Array, size: number): void {
  const { frontend, backend } = protocol;
  const { nowMs, round } = session.loop;
  // A request to an idle session begins new work, unless an open cursor WITH HOLD continues the earlier work.
  if (frontend.isIdle(backend) && !round?.cursors.has(session)) session.busySinceMs = nowMs;
  protocol.parseClientBytes(bytes, size);
}

/** Sends as many bytes as the other side accepts. */
function send(session: Session, from: Socket, to: Socket, bytes: Uint8Array, size: number): void {
  const sent = size === 0 ? 0 : to.send(bytes, size);
  if (sent === size) return;
  if (sent === SOCKET_ERROR) return session.close();
  // Backpressure: stop reading until the other side has accepted the rest.
  to.pending = new Uint8Array(bytes.subarray(sent, size));
  to.lastWriteMs = session.loop.nowMs;
  to.addInterest(POLL_EVENT.writable);
  from.removeInterest(POLL_EVENT.readable);
}

/** Writes pending bytes to `to`. Resumes reading `from` once all are written. */
function flush(session: Session, to: Socket, from: Socket): void {
  const { pending } = to;
  if (pending === null) return;
  const sent = to.send(pending);
  if (sent === SOCKET_ERROR) return session.close();
  if (sent > 0) {
    to.lastWriteMs = session.loop.nowMs;
    session.lastTrafficMs = session.loop.nowMs;
  }
  to.pending = sent < pending.length ? pending.subarray(sent) : null;
  if (to.pending) return;
  to.removeInterest(POLL_EVENT.writable);
  if (from.hasEnded) endWriting(session, from, to);
  else from.addInterest(POLL_EVENT.readable);
}

/** Forwards the half-close of `from`, or closes the session if both directions have ended. */
function endWriting(session: Session, from: Socket, to: Socket): void {
  if (to.hasEnded && from.pending === null) return session.close();
  if (to === session.client) {
    // Only the client gets a TLS alert. A server might exit without reading it, which resets the connection and
    // discards results.
    to.tls?.shutdown();
  } else if (session.protocol && session.hasUnansweredRequest && !session.isLoggingIn) {
    // With client_connection_check_interval, a half-close would abort the running statement. sweep.ts forwards it once
    // no more results arrive.
    return;
  }
  to.endWriting();
}

/** Detects from the relayed traffic when the server has authenticated a session. */
function trackLogin(session: Session, side: Side, size: number): void {
  const { protocol } = session;
  session.isClientsTurn = side === "server" || protocol?.frontend.framing.isBetweenMessages === false;
  if (!protocol) return trackEncryptedLogin(session, side, size);

  const { backend } = protocol;
  // The first ReadyForQuery ends the login. In a stream that cannot be parsed, it would never be seen.
  const isLoginOver = backend.readyCount > 0 || backend.framing.isInvalid;
  if (!isLoginOver) return;
  protocol.finishLogin();
  session.client.tls?.endReadLimit();
  session.quotas.registerCancelKey(backend);
  session.quotas.releaseLogin();
}

function trackEncryptedLogin({ encryptedLogin, quotas }: Session, side: Side, size: number): void {
  if (side === "client") encryptedLogin.onClientPacket();
  else encryptedLogin.onServerPacket(size);
  if (encryptedLogin.isComplete) quotas.releaseLogin();
}

/** The slow path for a moved session: sends the parameters that the move has changed, then the amended response. */
function sendAmended(session: Session, protocol: ProtocolState, server: Socket, response: RawText): void {
  const amended = amendResponse(protocol, response);
  const text = protocol.takeParameterStatus() + amended.text;
  send(session, server, session.client, bytesOfRawText(text), text.length);
  if (amended.isFatal && session.stage === "open") session.terminate("lost_state");
}
