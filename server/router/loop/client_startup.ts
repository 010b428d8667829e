import { formatHostPort } from "../../../base/mod.ts";
import { readOpening, readProxyHeader } from "../wire/mod.ts";
import { beginCancel } from "./cancels.ts";
import { beginToRead, endOnRefusal, goOn, refuse, seek } from "./connecting.ts";
import { EVENT } from "./poller.ts";
import { onClient } from "./relay.ts";
import type { Handed } from "./shared_state.ts";
import {
  addEnd,
  endSession,
  leaveOpening,
  type Loop,
  type Session,
} from "./state.ts";

/** How many clients may be in startup, in addition to the session limit. */
export const MAX_OPENING = 1000;
const ENCRYPTION_REQUEST_BYTES = 8;

/** Creates the session for a newly accepted client that was assigned to this loop. */
export function admit(
  loop: Loop,
  { fd, door, from: { host, port } }: Handed,
): void {
  const { settings, nowMs, board, counters } = loop;
  const slot = board.addresses.slotOf(host);
  // Allow a burst from one address, but leave room for other addresses.
  const limit = settings.maxConnections + MAX_OPENING;
  if (!board.addresses.claim("opening", slot, limit)) {
    counters.refused.too_many += 1;
    board.leave(loop.index);
    loop.libc.call.close(fd);
    return;
  }
  counters.accepted += 1;
  loop.isCalm = false;
  const client = addEnd(loop, fd, EVENT.readable, (events) => {
    if (session.stage === "open") onClient(loop, session, events);
    else onClientBefore(loop, session, events);
  });
  const session: Session = {
    id: loop.nextId++,
    door,
    from: formatHostPort({ host, port }),
    host,
    slot,
    client,
    server: null,
    stage: "opening",
    held: NOTHING,
    awaitsHeader: settings.proxyProtocol,
    asksEncryption: false,
    target: null,
    answers: null,
    hasOpening: true,
    hasLogin: false,
    awaitsLogin: false,
    hasAsked: false,
    speeches: 0,
    hasKey: false,
    deadlineMs: nowMs + settings.startupTimeoutMs,
    seekingMs: 0,
    retryMs: 0,
    trouble: "",
    failed: new Set(),
    movedMs: nowMs,
    isClientGone: false,
    cancel: null,
  };
  loop.sessions.add(session);
}

const NOTHING = new Uint8Array();

/** Handles client socket events before the session is open. */
function onClientBefore(loop: Loop, session: Session, events: number): void {
  switch (session.stage) {
    case "opening":
      return receive(loop, session);
    case "refusing":
      return endOnRefusal(loop, session);
    case "cancelling":
      return dropClient(loop, session);
    default:
      // The client disconnected while it waited for a server.
      if (events !== 0) endSession(loop, session);
  }
}

/** The cancel request continues without its client. */
function dropClient(loop: Loop, session: Session): void {
  if (session.isClientGone) return;
  session.isClientGone = true;
  loop.poller.remove(session.client.fd);
}

function receive(loop: Loop, session: Session): void {
  const got = loop.sockets.receive(session.client.fd, loop.buffer);
  if (got === -1) return;
  if (got <= 0) return endSession(loop, session);
  session.held = joined(session.held, loop.buffer.subarray(0, got));
  if (session.awaitsHeader && !takeHeader(loop, session)) return;
  if (session.held.length > 0) takeOpening(loop, session);
}

function joined(first: Uint8Array, second: Uint8Array): Uint8Array {
  const bytes = new Uint8Array(first.length + second.length);
  bytes.set(first);
  bytes.set(second, first.length);
  return bytes;
}

/** Consumes the PROXY header. Returns false if it is incomplete or invalid. */
function takeHeader(loop: Loop, session: Session): boolean {
  const header = readProxyHeader(session.held);
  switch (header.kind) {
    case "partial":
      return false;
    case "bad":
      refuse(
        loop,
        session,
        "bad_startup",
        "the PROXY protocol's header is missing, which proxy_protocol asks for",
      );
      return false;
    case "header":
      session.awaitsHeader = false;
      session.held = session.held.slice(header.size);
      if (header.from === null) return true;
      if (!loop.access.mayTell(session.host, header.from.host, loop.nowMs)) {
        refuse(
          loop,
          session,
          "bad_startup",
          "the PROXY protocol's header names this machine, and came from another",
        );
        return false;
      }
      session.from = formatHostPort(header.from);
      session.host = header.from.host;
      // All clients share the load balancer's address, so release its quota and use the client's.
      leaveOpening(loop, session);
      session.slot = loop.board.addresses.slotOf(header.from.host);
      return true;
  }
}

function takeOpening(loop: Loop, session: Session): void {
  const opening = readOpening(session.held);
  session.asksEncryption = false;
  switch (opening.kind) {
    case "partial":
      return;
    case "bad":
      return refuse(loop, session, "bad_startup", opening.why);
  }
  // What follows would reach the server before the router has checked the login.
  if (
    opening.kind === "encryption" &&
    session.held.length > ENCRYPTION_REQUEST_BYTES
  ) {
    const why = "data follows its request for encryption";
    return refuse(loop, session, "bad_startup", why);
  }
  leaveOpening(loop, session);
  switch (opening.kind) {
    case "cancel":
      return beginCancel(loop, session, opening);
    case "encryption":
      session.asksEncryption = true;
      break;
    case "session":
      beginToRead(session);
      break;
    case "tls":
      break;
  }
  // If a server declined encryption, the session is already connected to it.
  if (session.server) goOn(loop, session, session.server);
  else seek(loop, session);
}
