import {
  formatHostPort,
  openFileLimit,
  shareFiles,
} from "../../../base/mod.ts";
import { createBackendParser } from "../wire/backend_parser.ts";
import { rawIntegerAt, rawTextOf } from "../wire/framing.ts";
import {
  createFrontendParser,
  parseFrontendMessages,
} from "../wire/frontend_parser.ts";
import {
  parseFirstPacket,
  readClientHello,
  readLogin,
  readProxyHeader,
} from "../wire/startup.ts";
import { beginCancel } from "./cancels.ts";
import { connectClient, forwardStartup } from "./connecting.ts";
import { onHeldClientEvents } from "./holding.ts";
import { refuseClient, sendPendingRefusal } from "./refusing.ts";
import { onClientEvents, setReadAfter } from "./relay.ts";
import { onScriptEvents, TAKES_TLS } from "./script_runner.ts";
import type { HandedClient } from "./shared_state.ts";
import { POLL_EVENT } from "./sockets.ts";
import {
  addEndpoint,
  closeRouterSession,
  disconnectServer,
  NOTHING_HELD,
  releaseSessionSlot,
  releaseStartupSlot,
  type RouterLoop,
  type RouterSession,
} from "./state.ts";
import { beginTls, endsTlsFor } from "./tls_login.ts";

/** How many clients may be in startup, in addition to the session limit. */
export const MAX_CLIENTS_IN_STARTUP: number = Math.min(
  1000,
  Math.floor(shareFiles(openFileLimit()).router / 3),
);
const ENCRYPTION_REQUEST_BYTES = 8;

/** Creates the session for a newly accepted client that was assigned to this loop. */
export function startClientSession(
  loop: RouterLoop,
  { fd, door: portKind, from: { host, port } }: HandedClient,
): void {
  const { settings, nowMs, shared, counters } = loop;
  const slot = shared.quotas.slotOf(host);
  // Allow a burst from one address, but leave room for other addresses.
  const limit = settings.maxConnections + MAX_CLIENTS_IN_STARTUP;
  if (!shared.quotas.claim("opening", slot, limit)) {
    counters.refused.too_many += 1;
    shared.releaseClient(loop.index);
    loop.libc.call.close(fd);
    return;
  }
  counters.accepted += 1;
  loop.isCalm = false;
  const client = addEndpoint(loop, fd, POLL_EVENT.readable, (events) => {
    if (session.stage === "open") onClientEvents(loop, session, events);
    else if (session.script) onScriptEvents(loop, session, client, events);
    else onClientWithoutRelay(loop, session, events);
  });
  const session: RouterSession = {
    id: loop.nextId++,
    portKind,
    from: formatHostPort({ host, port }),
    host,
    slot,
    client,
    server: null,
    stage: "opening",
    held: NOTHING_HELD,
    awaitsHeader: settings.proxyProtocol,
    asksEncryption: false,
    hasAgreedToTls: false,
    formerServer: null,
    target: null,
    parser: null,
    readable: null,
    hasTls: false,
    script: null,
    readAfter: portKind === "read_only" && settings.readAfter === "latest"
      ? "latest"
      : null,
    busySinceMs: nowMs,
    hasOpening: true,
    hasLogin: false,
    isClientsTurn: false,
    silentMs: 0,
    awaitsLogin: false,
    hasAsked: false,
    longResponses: 0,
    hasKey: false,
    deadlineMs: nowMs + settings.startupTimeoutMs,
    routingSinceMs: 0,
    retryMs: 0,
    connectError: "",
    failed: [],
    lastTrafficMs: nowMs,
    isClientGone: false,
    cancel: null,
  };
  loop.sessions.add(session);
}

/** Handles client socket events while the session is not open. */
function onClientWithoutRelay(
  loop: RouterLoop,
  session: RouterSession,
  events: number,
): void {
  switch (session.stage) {
    case "opening":
      return receive(loop, session);
    case "refusing":
      return sendPendingRefusal(loop, session);
    case "cancelling":
      return dropClient(loop, session);
    case "held":
    case "parked":
      return events & (POLL_EVENT.broken | POLL_EVENT.hungUp)
        ? closeRouterSession(loop, session)
        : onHeldClientEvents(loop, session);
    default:
      // The client disconnected while it waited for a server.
      if (events !== 0) closeRouterSession(loop, session);
  }
}

/** The cancel request continues without its client. */
function dropClient(loop: RouterLoop, session: RouterSession): void {
  if (session.isClientGone) return;
  session.isClientGone = true;
  loop.poller.remove(session.client.fd);
}

function receive(loop: RouterLoop, session: RouterSession): void {
  const got = loop.sockets.receive(session.client.fd, loop.buffer);
  if (got === -1) return;
  if (got <= 0) return closeRouterSession(loop, session);
  session.held = joined(session.held, loop.buffer.subarray(0, got));
  if (session.awaitsHeader && !consumeProxyHeader(loop, session)) return;
  if (session.held.length > 0) handleFirstPacket(loop, session);
}

function joined(first: Uint8Array, second: Uint8Array): Uint8Array {
  const bytes = new Uint8Array(first.length + second.length);
  bytes.set(first);
  bytes.set(second, first.length);
  return bytes;
}

/** Consumes the PROXY header. Returns false if it is incomplete or invalid. */
function consumeProxyHeader(loop: RouterLoop, session: RouterSession): boolean {
  const header = readProxyHeader(session.held);
  switch (header.kind) {
    case "partial":
      return false;
    case "bad":
      refuseClient(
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
      if (
        !loop.access.mayClaimAddress(session.host, header.from.host, loop.nowMs)
      ) {
        refuseClient(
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
      releaseStartupSlot(loop, session);
      session.slot = loop.shared.quotas.slotOf(header.from.host);
      return true;
  }
}

function handleFirstPacket(loop: RouterLoop, session: RouterSession): void {
  const opening = parseFirstPacket(session.held);
  session.asksEncryption = false;
  switch (opening.kind) {
    case "partial":
      return;
    case "bad":
      return refuseClient(loop, session, "bad_startup", opening.why);
  }
  if (
    session.hasTls && opening.kind !== "session" && opening.kind !== "cancel"
  ) {
    return refuseClient(loop, session, "bad_startup", "it asks for TLS twice");
  }
  // What follows would reach the server before the router has checked the login.
  if (
    opening.kind === "encryption" &&
    session.held.length > ENCRYPTION_REQUEST_BYTES
  ) {
    const why = "data follows its request for encryption";
    return refuseClient(loop, session, "bad_startup", why);
  }
  if (opening.kind !== "tls" && session.hasAgreedToTls && !session.hasTls) {
    return closeRouterSession(loop, session);
  }
  if (loop.sockets.hasCertificates()) {
    if (opening.kind === "encryption" && opening.isTls) {
      return agreeToTls(loop, session);
    }
    if (opening.kind === "tls" && !passesThrough(loop, session)) return;
  }
  releaseStartupSlot(loop, session);
  switch (opening.kind) {
    case "cancel":
      return beginCancel(loop, session, opening);
    case "encryption":
      session.asksEncryption = true;
      break;
    case "session":
      startParsers(loop, session);
      if (session.stage === "closed") return;
      break;
    case "tls":
      break;
  }
  // If a server declined encryption, the session is already connected to it.
  if (session.server) forwardStartup(loop, session, session.server);
  else connectClient(loop, session);
}

/** The router answers for the server, so that it can refuse the client inside TLS while there is none. */
function agreeToTls(loop: RouterLoop, session: RouterSession): void {
  // A server may have declined GSS encryption before.
  disconnectServer(loop, session);
  releaseSessionSlot(loop, session);
  session.held = NOTHING_HELD;
  session.hasAgreedToTls = true;
  const sent = loop.sockets.send(
    session.client.fd,
    Uint8Array.of(TAKES_TLS),
    1,
  );
  if (sent !== 1) closeRouterSession(loop, session);
}

/** Whether the client's handshake goes to a server. If not, the router waits for more of it, or has taken it over. */
function passesThrough(loop: RouterLoop, session: RouterSession): boolean {
  const hello = readClientHello(session.held);
  if (hello === null) return false;
  // PostgreSQL demands this too, so that no client of another protocol gets in.
  if (!session.hasAgreedToTls && !hello.offersPostgres) {
    closeRouterSession(loop, session);
  } else if (!endsTlsFor(loop, hello.serverName)) return true;
  else beginTls(loop, session);
  return false;
}

/** Starts to follow the messages of a session whose startup packet the router can read. */
function startParsers(loop: RouterLoop, session: RouterSession): void {
  const { held } = session;
  const login = readLogin(held);
  const size = rawIntegerAt(rawTextOf(held, 0, 4), 0);
  const frontend = createFrontendParser();
  parseFrontendMessages(frontend, held.subarray(size), held.length - size);
  session.parser = createBackendParser();
  session.readable = {
    frontend,
    startup: rawTextOf(held, 0, size),
    login,
    credential: null,
    backendKey: null,
    inspected: null,
    carried: [],
    hasNewStyle: false,
    mayMissSequence: false,
    untold: "",
    skipped: null,
    unsent: "",
    move: null,
  };
  if (login?.readAfter) setReadAfter(loop, session, login.readAfter);
}
