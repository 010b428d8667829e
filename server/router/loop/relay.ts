import { readAnswers } from "../wire/mod.ts";
import { followLogin } from "./logins.ts";
import { EVENT } from "./poller.ts";
import {
  cutSession,
  type End,
  endSession,
  look,
  type Loop,
  type Session,
} from "./state.ts";

/** The epoll interest for a connection that is not being read: only its closing. */
export const ONLY_ITS_END: number = EVENT.peerEnded;

/** Starts relaying in both directions. */
export function openPump(loop: Loop, session: Session, server: End): void {
  session.stage = "open";
  session.movedMs = loop.nowMs;
  // The client's first packet may have been forwarded already.
  session.hasAsked = true;
  // The end of an encrypted login may go undetected, so a deadline releases its login slot.
  session.deadlineMs = session.answers === null
    ? loop.nowMs + loop.settings.startupTimeoutMs
    : Infinity;
  const { stallTimeoutMs } = loop.settings;
  if (stallTimeoutMs > 0) {
    loop.sockets.limitSilence(session.client.fd, stallTimeoutMs);
    loop.sockets.limitSilence(server.fd, stallTimeoutMs);
  }
  look(loop, session.client, EVENT.readable);
  look(loop, server, EVENT.readable);
}

/** Handles events on a session's client socket. */
export function onClient(loop: Loop, session: Session, events: number): void {
  const { server, client } = session;
  if (server) onEnd(loop, session, events, client, server, false);
}

/** Handles events on a session's server socket. */
export function onServer(loop: Loop, session: Session, events: number): void {
  const { server, client } = session;
  if (server) onEnd(loop, session, events, server, client, true);
}

function onEnd(
  loop: Loop,
  session: Session,
  events: number,
  from: End,
  to: End,
  isServer: boolean,
): void {
  if (events & EVENT.writable) {
    flush(loop, session, from, to);
    if (session.stage !== "open") return;
  }
  if (events & EVENT.readable) pass(loop, session, from, to, isServer);
  else if (events & (EVENT.broken | EVENT.hungUp)) endSession(loop, session);
}

/** Forwards received bytes, as many as the other side accepts. */
function pass(
  loop: Loop,
  session: Session,
  from: End,
  to: End,
  isServer: boolean,
): void {
  const { buffer, sockets, counters } = loop;
  const got = sockets.receive(from.fd, buffer);
  if (got <= 0) {
    if (got === 0) return passEnd(loop, session, from, to);
    if (got === -2) endSession(loop, session);
    return;
  }
  session.movedMs = loop.nowMs;
  const at = isServer ? 1 : 0;
  counters.bytes[at] = (counters.bytes[at] ?? 0) + got;
  const { answers } = session;
  const size = isServer && answers !== null
    ? readAnswers(answers, buffer, got)
    : got;
  if (session.hasLogin) followLogin(loop, session, isServer, got);
  const sent = size === 0 ? 0 : sockets.send(to.fd, buffer, size);
  if (size < got) return cutSession(loop, session, "cancelled_wait");
  if (sent === size) return;
  if (sent === -2) return endSession(loop, session);
  // Backpressure: stop reading until the other side has accepted the rest.
  to.pending = buffer.slice(sent, size);
  to.tookMs = loop.nowMs;
  look(loop, to, to.interest | EVENT.writable);
  look(loop, from, from.interest & ~EVENT.readable);
}

/** Forwards a half-close. The other direction stays open. */
function passEnd(loop: Loop, session: Session, from: End, to: End): void {
  from.hasEnded = true;
  look(loop, from, from.interest & ~EVENT.readable);
  if (to.pending !== null) return;
  endWriting(loop, session, from, to);
}

function endWriting(
  loop: Loop,
  session: Session,
  from: End,
  to: End,
): void {
  if (to.hasEnded && from.pending === null) return endSession(loop, session);
  loop.sockets.endWriting(to.fd);
}

/** Writes pending bytes to `to`. Resumes reading `from` once all are written. */
function flush(loop: Loop, session: Session, to: End, from: End): void {
  const { pending } = to;
  if (pending === null) return;
  const sent = loop.sockets.send(to.fd, pending, pending.length);
  if (sent === -2) return endSession(loop, session);
  if (sent > 0) {
    to.tookMs = loop.nowMs;
    session.movedMs = loop.nowMs;
  }
  if (sent < pending.length) {
    to.pending = pending.subarray(sent);
    return;
  }
  to.pending = null;
  look(loop, to, to.interest & ~EVENT.writable);
  if (from.hasEnded) endWriting(loop, session, from, to);
  else look(loop, from, from.interest | EVENT.readable);
}
