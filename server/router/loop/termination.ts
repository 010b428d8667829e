import { errorResponse } from "../../../pg/protocol/mod.ts";
import { credentialOf } from "../scripts/scram.ts";
import {
  bytesOfRawText,
  isBetweenMessages,
  rawTextOf,
  readMessageHeader,
} from "../wire/framing.ts";
import { type ClientRefusal, encodeClientRefusal } from "../wire/startup.ts";
import type { SessionEndReason } from "./messages.ts";
import { POLL_EVENT } from "./sockets.ts";
import {
  closeRouterSession,
  logRateLimited,
  releaseLoginSlot,
  type RouterLoop,
  type RouterSession,
  setPollInterest,
} from "./state.ts";

/** A close with unread data resets the connection, and the client may then not get the error. */
const MAX_DISCARDED_READS = 16;
const READY = new TextEncoder().encode("Z\0\0\0\x05I");
/** A server answers these with ReadyForQuery: Query, FunctionCall and Sync. */
const LAST_OF_REQUEST = "QFS";
const TERMINATE = "X".charCodeAt(0);
/**
 * After authentication a server sends more than this at once: its parameters and ReadyForQuery. Earlier messages are
 * shorter, except for the TLS certificate. PostgreSQL 15 with a small certificate sends 783 bytes, challenges of 65
 * and 115, and finally 491.
 */
const LONG_RESPONSE_BYTES = 300;
/** The number of long server responses in a TLS login: the certificate, and the one after authentication. */
const TLS_LONG_RESPONSES = 2;
/** While others wait, a login may wait this long for its client, in all. */
const SILENT_LOGIN_MS = 1000;
/** A router that was itself delayed does not blame the client for it. */
const MAX_STEP_MS = 200;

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

// Cancels a request that the router holds. No server has seen it, so the router skips it and answers as a server would.

const CANCELLED = errorResponse({
  severity: "ERROR",
  sqlState: "57014",
  message: "canceling statement due to user request",
});

/** An idle session's socket has room for an answer. */
function answer(
  loop: RouterLoop,
  session: RouterSession,
  bytes: Uint8Array,
): void {
  if (
    loop.sockets.send(session.client.fd, bytes, bytes.length) === bytes.length
  ) return;
  closeRouterSession(loop, session);
}

/** Cancels what the client of an idle session has sent. If that is nothing, the request has no effect. */
export function cancelHeldRequest(
  loop: RouterLoop,
  session: RouterSession,
): void {
  const { readable, client } = session;
  if (!readable || readable.skipped) return;
  if (readable.unsent === "") {
    const got = loop.sockets.receive(client.fd, loop.buffer);
    if (got <= 0) return;
    readable.unsent = rawTextOf(loop.buffer, 0, got);
  }
  if (readable.unsent.charCodeAt(0) === TERMINATE) return;
  readable.skipped = {
    headerSize: 0,
    type: 0,
    length: 0,
    left: 0,
    isLost: false,
  };
  answer(loop, session, CANCELLED);
  skip(loop, session, bytesOfRawText(readable.unsent));
}

/** Reads and skips more of the cancelled request. */
export function skipCancelledRequest(
  loop: RouterLoop,
  session: RouterSession,
): void {
  const got = loop.sockets.receive(session.client.fd, loop.buffer);
  if (got > 0) skip(loop, session, loop.buffer.subarray(0, got));
  else if (got !== -1) closeRouterSession(loop, session);
}

function skip(
  loop: RouterLoop,
  session: RouterSession,
  bytes: Uint8Array,
): void {
  const { readable, stage } = session;
  const framing = readable?.skipped;
  if (!readable || !framing || stage === "closed") return;
  readable.unsent = "";
  if (stage === "held" || stage === "parked") {
    setPollInterest(loop, session.client, POLL_EVENT.readable);
  }
  for (let at = 0; at < bytes.length;) {
    if (framing.left === 0) {
      at = readMessageHeader(framing, bytes, at, bytes.length);
    }
    if (framing.isLost) return closeRouterSession(loop, session);
    const taken = Math.min(framing.left, bytes.length - at);
    at += taken;
    framing.left -= taken;
    if (
      !isBetweenMessages(framing) ||
      !LAST_OF_REQUEST.includes(String.fromCharCode(framing.type))
    ) continue;
    // A simple query would have dropped the unnamed statement, and a Parse replaced it.
    readable.frontend.unnamedSize = 0;
    readable.skipped = null;
    readable.unsent = rawTextOf(bytes, at);
    return answer(loop, session, READY);
  }
}

/**
 * Claims a login slot for a session; false if none is free. Any client can start a login, and each login uses one of
 * PostgreSQL's connection slots.
 */
export function claimLoginSlot(
  loop: RouterLoop,
  session: RouterSession,
): boolean {
  if (session.hasLogin) return true;
  const { quotas } = loop.shared;
  session.hasLogin = quotas.claim(
    "logins",
    session.slot,
    loop.table.maxLogins,
  );
  session.awaitsLogin = !session.hasLogin;
  return session.hasLogin;
}

/** Counts the time for which a login has waited for its client. Returns whether it must make room for another. */
export function isSilentLogin(
  loop: RouterLoop,
  session: RouterSession,
  passedMs: number,
): boolean {
  const { stage, client, isClientsTurn } = session;
  const awaitsClient = stage === "open"
    ? isClientsTurn
    : (client.interest & POLL_EVENT.readable) !== 0;
  if (awaitsClient) session.silentMs += Math.min(passedMs, MAX_STEP_MS);
  return awaitsClient && session.silentMs > SILENT_LOGIN_MS &&
    loop.shared.quotas.count("waiting") > 0;
}

/** Detects from the relayed traffic when the server has authenticated a session. */
export function trackLogin(
  loop: RouterLoop,
  session: RouterSession,
  isServer: boolean,
  size: number,
): void {
  const { parser, readable } = session;
  session.isClientsTurn = isServer ||
    readable !== null && !isBetweenMessages(readable.frontend);
  if (parser !== null) {
    if (parser.readyCount === 0 && !parser.isLost) return;
    // The session can be cancelled from now on.
    session.hasKey = true;
    loop.shared.keys.add(parser.pid, parser.key);
    keepCredential(session);
    return releaseLoginSlot(loop, session);
  }
  if (!isServer) {
    session.hasAsked = true;
    return;
  }
  if (!session.hasAsked || size < LONG_RESPONSE_BYTES) return;
  session.hasAsked = false;
  session.longResponses += 1;
  if (session.longResponses === TLS_LONG_RESPONSES) {
    releaseLoginSlot(loop, session);
  }
}

function keepCredential({ parser, readable }: RouterSession): void {
  if (!parser || !readable) return;
  const { frontend } = readable;
  readable.credential ??= credentialOf(
    parser.challenges ?? [],
    frontend.responses ?? [],
  );
  parser.challenges = frontend.responses = null;
}
