import { parseLsn, present } from "../../../base/mod.ts";
import { isCancellingRole } from "../route_table.ts";
import { STALE_STATEMENT } from "../scripts/inspect_session.ts";
import { parseBackendMessages } from "../wire/backend_parser.ts";
import {
  bytesOfRawText,
  encodeRawMessage,
  rawIntegerAt,
  type RawText,
  rawTextOf,
} from "../wire/framing.ts";
import {
  discountCopySyncs,
  isConversationIdle,
  parseFrontendMessages,
} from "../wire/frontend_parser.ts";
import {
  READ_AFTER_SETTING,
  type StatementNotes,
} from "../wire/hidden_state.ts";
import { type ClientRefusal, encodeClientRefusal } from "../wire/startup.ts";
import { POLL_EVENT } from "./sockets.ts";
import {
  askMainThread,
  closeRouterSession,
  type Endpoint,
  type RouterLoop,
  type RouterSession,
  setPollInterest,
} from "./state.ts";
import {
  skipCancelledRequest,
  terminateSession,
  trackLogin,
} from "./termination.ts";

/** The epoll interest for a connection that is not being read: only its closing. */
export const HANGUP_ONLY: number = POLL_EVENT.peerEnded;
/** The routine field of PostgreSQL's error that `currval` or `lastval` is not defined yet. */
const NO_SEQUENCE_VALUE = /\0C55000\0[^]*\0R(?:currval_oid|lastval)\0/;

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

// A move can't keep a backend's process ID, its `currval`, or a prepared statement that no longer fits the schema. Most
// clients never notice. This is what happens when one does.

/** Drivers know this error by its code and routine, and prepare the statement again. */
const STALE_PLAN = encodeRawMessage({
  type: "E",
  body: "SERROR\0VERROR\0C0A000\0Mcached plan must not change result type\0" +
    "DThe statement no longer fitted the schema when the session moved to another server.\0RRevalidateCachedQuery\0\0",
});

/** Ends a moved session that asks for a sequence's value. */
const LOST_SEQUENCE_VALUE: ClientRefusal = {
  code: "57P01",
  message:
    "pgraft: this session has moved to another server, which does not have its currval() and lastval()",
  hint: "Connect again. Earlier statements have had their effect.",
};

/**
 * Amends the errors in a moved session's answer.
 *
 * @param text What the server has sent.
 * @param errors The offsets of its errors.
 * @returns What the client gets, and whether the session must end after that.
 */
function amendErrors(
  text: RawText,
  errors: readonly number[],
): { text: RawText; isLost: boolean } {
  let [amended, copied] = ["", 0];
  for (const start of errors) {
    const end = start + 1 + rawIntegerAt(text, start + 1);
    const error = text.slice(start, end);
    if (NO_SEQUENCE_VALUE.test(error)) {
      const fatal = rawTextOf(encodeClientRefusal(LOST_SEQUENCE_VALUE));
      return {
        text: amended + text.slice(copied, start) + fatal,
        isLost: true,
      };
    }
    if (!error.includes(STALE_STATEMENT)) continue;
    amended += text.slice(copied, start) + STALE_PLAN;
    copied = end;
  }
  return { text: amended + text.slice(copied), isLost: false };
}

/** Acts on what a client's statement has just said, before a server gets it. */
function checkStatementNotes(
  loop: RouterLoop,
  session: RouterSession,
  notes: StatementNotes,
): void {
  const user = session.readable?.login?.user ?? "";
  const { readsSequence, catchesErrors, cancelsByPid } = notes;
  notes.readsSequence = notes.catchesErrors = notes.cancelsByPid = false;
  // A procedure may catch the error, so nothing would show that the value is gone.
  if (
    readsSequence && session.readable?.backendKey ||
    catchesErrors && session.readable?.mayMissSequence
  ) {
    return terminateSession(loop, session, "lost_state", LOST_SEQUENCE_VALUE);
  }
  if (
    !cancelsByPid || loop.reportedRoles.has(user) ||
    isCancellingRole(loop.table, user)
  ) return;
  loop.reportedRoles.add(user);
  askMainThread(
    loop,
    { kind: "cancelling_role", user },
    () => loop.reportedRoles.delete(user),
  );
}

/** Applies a client's value of `pgraft.read_after`. A wrong one ends the session, because PostgreSQL takes any. */
export function setReadAfter(
  loop: RouterLoop,
  session: RouterSession,
  given: string,
): void {
  if (session.portKind !== "read_only") return;
  const word = given.toLowerCase();
  const value = word === "default"
    ? session.readable?.login?.readAfter?.toLowerCase() ||
      loop.settings.readAfter
    : word;
  const wanted = value === "latest" ? value : parseLsn(value);
  if (wanted === null && value !== "off") {
    return terminateSession(loop, session, "read_after", {
      code: "22023",
      message: `pgraft: invalid value for parameter "${READ_AFTER_SETTING}"`,
      hint: "Give latest, off, or a position such as 0/3000060.",
    });
  }
  session.readAfter = wanted;
}

/**
 * Whether what the client has just sent must wait until its server has replayed enough. The caller then leaves it
 * pending for the server. The wait takes place outside the session, so it works within a transaction too.
 */
function gateStatement(
  loop: RouterLoop,
  session: RouterSession,
): boolean {
  const notes = session.readable?.frontend.notes;
  if (notes && notes.readAfter !== null) {
    setReadAfter(loop, session, notes.readAfter);
    notes.readAfter = null;
  }
  const { readAfter: lsn, server, target, parser } = session;
  if (lsn === null || !server || !target || parser?.readyCount === 0) {
    return false;
  }
  const { member } = target;
  askMainThread(loop, { kind: "replay", member, lsn }, (answer) => {
    if (session.server !== server) return;
    if (answer === null) {
      return terminateSession(loop, session, "read_after", {
        code: "57P03",
        message:
          `pgraft: node ${member} has not replayed in time what ${READ_AFTER_SETTING} asks for`,
        hint: "The statement has not run. Connect again.",
      });
    }
    if (lsn !== "latest") session.readAfter = null;
    setPollInterest(loop, server, server.interest | POLL_EVENT.writable);
  });
  return true;
}
