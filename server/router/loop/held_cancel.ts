/**
 * Cancels a request that the router holds. No server has seen it, so the router skips it and answers as a server would.
 *
 * @module
 */
import { errorResponse } from "../../../pg/protocol/mod.ts";
import {
  bytesOfRawText,
  isBetweenMessages,
  rawTextOf,
  readMessageHeader,
} from "../wire/mod.ts";
import { POLL_EVENT } from "./poller.ts";
import {
  closeRouterSession,
  type RouterLoop,
  type RouterSession,
  setPollInterest,
} from "./state.ts";

const CANCELLED = errorResponse({
  severity: "ERROR",
  sqlState: "57014",
  message: "canceling statement due to user request",
});
const READY = new TextEncoder().encode("Z\0\0\0\x05I");
/** A server answers these with ReadyForQuery: Query, FunctionCall and Sync. */
const LAST_OF_REQUEST = "QFS";
const TERMINATE = "X".charCodeAt(0);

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
