import { present } from "../../../base/mod.ts";
import {
  bytesOfRawText,
  discountCopySyncs,
  isConversationIdle,
  parseBackendMessages,
  parseFrontendMessages,
  type RawText,
  rawTextOf,
} from "../wire/mod.ts";
import { skipCancelledRequest } from "./held_cancel.ts";
import { trackLogin } from "./logins.ts";
import { amendErrors, checkStatementNotes } from "./lost_state.ts";
import { POLL_EVENT } from "./poller.ts";
import { gateStatement } from "./read_after.ts";
import {
  closeRouterSession,
  type Endpoint,
  type RouterLoop,
  type RouterSession,
  setPollInterest,
} from "./state.ts";
import { terminateSession } from "./termination.ts";

/** The epoll interest for a connection that is not being read: only its closing. */
export const HANGUP_ONLY: number = POLL_EVENT.peerEnded;

/** Starts relaying in both directions. */
export function startRelay(
  loop: RouterLoop,
  session: RouterSession,
  server: Endpoint,
): void {
  session.stage = "open";
  session.lastTrafficMs = loop.nowMs;
  // The client's first packet may have been forwarded already.
  session.hasAsked = true;
  // The end of an encrypted login may go undetected, so a deadline releases its login slot.
  session.deadlineMs = session.parser === null
    ? loop.nowMs + loop.settings.startupTimeoutMs
    : Infinity;
  const { stallTimeoutMs } = loop.settings;
  if (stallTimeoutMs > 0) {
    loop.sockets.setUserTimeout(session.client.fd, stallTimeoutMs);
    loop.sockets.setUserTimeout(server.fd, stallTimeoutMs);
  }
  setPollInterest(loop, session.client, POLL_EVENT.readable);
  setPollInterest(loop, server, POLL_EVENT.readable);
}

/** Goes on relaying after a script or a hold, first with what was read meanwhile. */
export function resumeRelay(
  loop: RouterLoop,
  session: RouterSession,
  server: Endpoint,
  forClient: RawText,
): void {
  startRelay(loop, session, server);
  relayText(loop, session, forClient, true);
  relayUnsent(loop, session);
}

function relayUnsent(loop: RouterLoop, session: RouterSession): void {
  const { readable } = session;
  if (!readable) return;
  const { unsent } = readable;
  readable.unsent = "";
  relayText(loop, session, unsent, false);
}

/** Handles events on a session's client socket. */
export function onClientEvents(
  loop: RouterLoop,
  session: RouterSession,
  events: number,
): void {
  const { server, client } = session;
  if (server) onEndpointEvents(loop, session, events, client, server, false);
}

/** Handles events on a session's server socket. */
export function onServerEvents(
  loop: RouterLoop,
  session: RouterSession,
  events: number,
): void {
  const { server, client } = session;
  if (server) onEndpointEvents(loop, session, events, server, client, true);
}

function onEndpointEvents(
  loop: RouterLoop,
  session: RouterSession,
  events: number,
  from: Endpoint,
  to: Endpoint,
  isServer: boolean,
): void {
  if (events & POLL_EVENT.writable) {
    flush(loop, session, from, to);
    if (session.stage !== "open") return;
  }
  if (events & POLL_EVENT.readable) forward(loop, session, from, to, isServer);
  else if (events & (POLL_EVENT.broken | POLL_EVENT.hungUp)) {
    closeRouterSession(loop, session);
  }
}

/** Reads one side, and relays what has come. */
function forward(
  loop: RouterLoop,
  session: RouterSession,
  from: Endpoint,
  to: Endpoint,
  isServer: boolean,
): void {
  if (!isServer && session.readable?.skipped) {
    skipCancelledRequest(loop, session);
    return relayUnsent(loop, session);
  }
  if (!isServer && loop.onTraffic?.(session)) return;
  const got = loop.sockets.receive(from.fd, loop.buffer);
  if (got === 0) return forwardHalfClose(loop, session, from, to);
  if (got === -2) return closeRouterSession(loop, session);
  if (got === -1) return;
  relayBytes(loop, session, loop.buffer, got, isServer);
  if (isServer && session.stage === "open") loop.onTraffic?.(session);
}

/** Forwards bytes, as many as the other side accepts. Nothing may be pending for that side. */
function relayBytes(
  loop: RouterLoop,
  session: RouterSession,
  bytes: Uint8Array,
  got: number,
  isServer: boolean,
): void {
  const { client, server, readable, parser } = session;
  if (server === null) return;
  const { counters } = loop;
  session.lastTrafficMs = loop.nowMs;
  const at = isServer ? 1 : 0;
  counters.bytes[at] = (counters.bytes[at] ?? 0) + got;
  const size = parseTraffic(loop, session, bytes, got, isServer);
  if (session.hasLogin) trackLogin(loop, session, isServer, got);
  if (!isServer) {
    const isGated = session.stage === "open" && gateStatement(loop, session);
    if (session.stage !== "open") return;
    return send(loop, session, client, server, bytes, size, isGated);
  }
  if (readable?.untold || parser?.errors?.length) {
    sendAmended(loop, session, server, rawTextOf(bytes, 0, size));
  } else send(loop, session, server, client, bytes, size, false);
  if (size < got && session.stage === "open") {
    terminateSession(loop, session, "cancelled_wait");
  }
}

function sendAmended(
  loop: RouterLoop,
  session: RouterSession,
  server: Endpoint,
  answer: RawText,
): void {
  const readable = present(session.readable, "a moved session's messages");
  const { text, isLost } = amendErrors(
    answer,
    session.parser?.errors?.splice(0) ?? [],
  );
  const bytes = bytesOfRawText(readable.untold + text);
  readable.untold = "";
  send(loop, session, server, session.client, bytes, bytes.length, false);
  if (isLost && session.stage === "open") {
    terminateSession(loop, session, "lost_state");
  }
}

/** Sends as many bytes as the other side accepts, and none while they are gated. */
function send(
  loop: RouterLoop,
  session: RouterSession,
  from: Endpoint,
  to: Endpoint,
  bytes: Uint8Array,
  size: number,
  isGated: boolean,
): void {
  const sent = size === 0 || isGated
    ? 0
    : loop.sockets.send(to.fd, bytes, size);
  if (sent === size) return;
  if (sent === -2) return closeRouterSession(loop, session);
  // Backpressure: stop reading until the other side has accepted the rest.
  to.pending = new Uint8Array(bytes.subarray(sent, size));
  to.lastWriteMs = loop.nowMs;
  if (!isGated) setPollInterest(loop, to, to.interest | POLL_EVENT.writable);
  setPollInterest(loop, from, from.interest & ~POLL_EVENT.readable);
}

/** Returns how many of the bytes may be forwarded. */
function parseTraffic(
  loop: RouterLoop,
  session: RouterSession,
  bytes: Uint8Array,
  got: number,
  isServer: boolean,
): number {
  const { parser, readable } = session;
  if (parser === null || readable === null) return got;
  const { frontend } = readable;
  if (isServer) {
    const size = parseBackendMessages(parser, bytes, got);
    discountCopySyncs(frontend, parser);
    readable.hasNewStyle ||= parser.hasNewStyle && frontend.hasPrepared;
    parser.hasNewStyle = false;
    return size;
  }
  if (isConversationIdle(frontend, parser)) session.busySinceMs = loop.nowMs;
  readable.inspected = null;
  parseFrontendMessages(frontend, bytes, got);
  // Anybody can send a statement before a login has succeeded.
  if (frontend.notes && parser.readyCount > 0) {
    checkStatementNotes(loop, session, frontend.notes);
  }
  return got;
}

/** Relays what a script has read and not used. */
export function relayText(
  loop: RouterLoop,
  session: RouterSession,
  text: RawText,
  isServer: boolean,
): void {
  if (text === "" || session.stage !== "open") return;
  relayBytes(loop, session, bytesOfRawText(text), text.length, isServer);
}

/** Forwards a half-close. The other direction stays open. */
function forwardHalfClose(
  loop: RouterLoop,
  session: RouterSession,
  from: Endpoint,
  to: Endpoint,
): void {
  from.hasEnded = true;
  setPollInterest(loop, from, from.interest & ~POLL_EVENT.readable);
  if (to.pending !== null) return;
  endWriting(loop, session, from, to);
}

function endWriting(
  loop: RouterLoop,
  session: RouterSession,
  from: Endpoint,
  to: Endpoint,
): void {
  if (to.hasEnded && from.pending === null) {
    return closeRouterSession(loop, session);
  }
  loop.sockets.endWriting(to.fd);
}

/** Writes pending bytes to `to`. Resumes reading `from` once all are written. */
function flush(
  loop: RouterLoop,
  session: RouterSession,
  to: Endpoint,
  from: Endpoint,
): void {
  const { pending } = to;
  if (pending === null) return;
  const sent = loop.sockets.send(to.fd, pending, pending.length);
  if (sent === -2) return closeRouterSession(loop, session);
  if (sent > 0) {
    to.lastWriteMs = loop.nowMs;
    session.lastTrafficMs = loop.nowMs;
  }
  if (sent < pending.length) {
    to.pending = pending.subarray(sent);
    return;
  }
  to.pending = null;
  setPollInterest(loop, to, to.interest & ~POLL_EVENT.writable);
  if (from.hasEnded) endWriting(loop, session, from, to);
  else setPollInterest(loop, from, from.interest | POLL_EVENT.readable);
}
