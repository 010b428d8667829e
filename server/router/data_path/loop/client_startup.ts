/**
 * Reads what a new client sends before its login: a PROXY header, a request for encryption, a TLS handshake, and
 * finally a startup packet or a cancel request. connecting.ts and cancels.ts continue from there.
 *
 * @module
 */
import { Buffer } from "node:buffer";
import { budgetFileDescriptors, openFileLimit } from "../../../../base/mod.ts";
import { WOULD_BLOCK } from "../io/libc.ts";
import { CONNECTION_LOST, ENCRYPTION_RESPONSE, POLL_EVENT } from "../io/sockets.ts";
import type { RouterScript } from "../scripts/exchange.ts";
import { readClientHello } from "../wire/client_hello.ts";
import { readProxyHeader } from "../wire/proxy_header.ts";
import { parseFirstPacket, readLogin } from "../wire/startup.ts";
import { beginCancel } from "./cancels.ts";
import { connectClient, forwardStartup } from "./connecting.ts";
import { ReadableSession } from "../state/readable_session.ts";
import { refuseClient } from "./refusals.ts";
import { onRelayEvents } from "./relay.ts";
import type { HandedClient } from "../ipc/shared_state.ts";
import { type Loop, NO_BYTES, Session } from "../state/session.ts";

/** How many clients may be in startup, in addition to the session limit. */
export const MAX_CLIENTS_IN_STARTUP: number = Math.min(
  1000,
  Math.floor(budgetFileDescriptors(openFileLimit()).router / 3),
);
const ENCRYPTION_REQUEST_BYTES = 8;

/** Creates the session of a client that was assigned to this loop. */
export function startSession(loop: Loop, client: HandedClient): void {
  const { settings, shared, counters } = loop;
  const slot = shared.slotOf(client.from.host);
  // Allow a burst from one address, but leave capacity for other addresses.
  if (!shared.claim("opening", slot, settings.maxConnections + MAX_CLIENTS_IN_STARTUP)) {
    counters.refused.too_many += 1;
    shared.releaseClient(loop.index);
    loop.libc.call.close(client.fd);
    return;
  }
  counters.accepted += 1;
  loop.areAllEstablished = false;
  const session: Session = new Session(loop, client, slot, (events) => {
    if (session.stage === "open") onRelayEvents(session, events, "client");
    else if (session.script) session.onScriptEvents(session.client, events);
    else onClientWithoutRelay(session, events);
  });
  loop.sessions.add(session);
}

/** Handles a client's events in the stages in which neither the relay nor a script reads it. */
function onClientWithoutRelay(session: Session, events: number): void {
  const { loop, client, readable } = session;
  switch (session.stage) {
    case "opening":
      return receive(session);
    case "refusing": {
      const size = client.receive();
      if (size > 0) client.send(session.buffered);
      if (size !== WOULD_BLOCK) session.close();
      return;
    }
    case "cancelling":
      // The request continues without its client.
      return loop.poller.remove(client);
    case "held":
    case "parked":
      if (events & CONNECTION_LOST) return session.close();
      if (readable?.move) readable.move.isClientWaiting = true;
      // The client's data stays in the socket, so backpressure slows down a client that floods.
      return client.watch(0);
    default:
      // The client disconnected while it waited for a server.
      if (events !== 0) session.close();
  }
}

function receive(session: Session): void {
  const size = session.client.receive();
  if (size === WOULD_BLOCK) return;
  if (size <= 0) return session.close();
  session.buffered = Buffer.concat([session.buffered, session.loop.poller.buffer.subarray(0, size)]);
  if (session.awaitsProxyHeader) consumeProxyHeader(session);
  if (!session.awaitsProxyHeader && session.buffered.length > 0) handleFirstPacket(session);
}

/** Takes the client's address from the PROXY header. If that is incomplete or refused, the session still awaits it. */
function consumeProxyHeader(session: Session): void {
  const { access, shared, nowMs } = session.loop;
  const header = readProxyHeader(session.buffered);
  if (header.kind === "partial") return;
  if (header.kind === "bad") {
    return refuseClient(
      session,
      "bad_startup",
      "the PROXY protocol's header is missing, which proxy_protocol asks for",
    );
  }
  const { size, from } = header;
  session.buffered = session.buffered.slice(size);
  if (from && !access.mayClaimAddress(session.from.host, from.host, nowMs)) {
    return refuseClient(
      session,
      "bad_startup",
      "the PROXY protocol's header names this machine, and came from another",
    );
  }
  session.awaitsProxyHeader = false;
  if (from === null) return;
  // All clients share the load balancer's address, so release its quota and use the client's.
  session.releaseOpeningSlot();
  session.from = from;
  session.slot = shared.slotOf(from.host);
}

/**
 * Acts on what a client has sent before its login. It runs after each read until the packet is complete, and again for
 * the packet that follows a request for encryption or a TLS handshake.
 *
 * 1. Refuse what is malformed or out of order: a request for encryption inside TLS, data behind such a request, or
 *    anything but a handshake after the router has agreed to TLS.
 * 2. If the router has certificates, it answers a request for TLS itself. It also completes the handshake, unless that
 *    is to pass through. The session then waits for its next packet.
 * 3. A cancel request goes its own way, and all else goes to a server. Only a startup packet makes the session
 *    readable, which it must be to move. TLS that passes through is relayed unread.
 */
function handleFirstPacket(session: Session): void {
  const { loop, buffered, hasTls } = session;
  const packet = parseFirstPacket(buffered);
  const { kind } = packet;
  session.hasEncryptionRequest = false;
  if (kind === "partial") return;
  if (kind === "bad") return refuseClient(session, "bad_startup", packet.why);
  if (hasTls && kind !== "session" && kind !== "cancel") {
    return refuseClient(session, "bad_startup", "it asks for TLS twice");
  }
  // Data after the request would reach the server before the router has checked the login.
  if (kind === "encryption" && buffered.length > ENCRYPTION_REQUEST_BYTES) {
    return refuseClient(session, "bad_startup", "data follows its request for encryption");
  }
  if (kind !== "tls" && session.clientTls === "agreed") return session.close();

  const mustTerminate = loop.settings.tls === "terminate";
  // The router cannot terminate GSS encryption. Clients that only prefer it ask for TLS next.
  if (kind === "encryption" && !packet.isTls && mustTerminate) return answerEncryptionRequest(session, "none");
  if (loop.poller.openssl.hasCertificates) {
    if (kind === "encryption" && packet.isTls) return answerEncryptionRequest(session, "tls");
    if (kind === "tls" && routeHandshake(session) !== "passthrough") return;
  } else if (kind === "tls" && mustTerminate) {
    return refuseClient(session, "no_certificate");
  }

  session.releaseOpeningSlot();
  if (kind === "cancel") return beginCancel(session, packet);
  session.hasEncryptionRequest = kind === "encryption";
  if (kind === "session") {
    const login = readLogin(buffered);
    if (login === null) return refuseClient(session, "bad_startup", "invalid startup packet");
    if (login.setsReadAfter) return refuseClient(session, "removed_option");
    session.readable = new ReadableSession(buffered, login);
  }
  // If a server declined encryption, the session is already connected to it.
  if (session.server) forwardStartup(session, session.server);
  else connectClient(session);
}

/** The router answers for the server, so that it can refuse the client inside TLS while there is none. */
function answerEncryptionRequest(session: Session, answer: "tls" | "none"): void {
  // A server may have declined the other kind of encryption before.
  session.disconnectServer();
  session.releaseSessionSlot();
  session.buffered = NO_BYTES;
  session.clientTls = answer === "tls" ? "agreed" : "none";
  if (!session.client.sendAtOnce(Uint8Array.of(ENCRYPTION_RESPONSE[answer]))) session.close();
}

/** Decides who completes the client's TLS handshake, and starts it if that is the router. */
function routeHandshake(session: Session): "incomplete" | "closed" | "passthrough" | "terminated" {
  const hello = readClientHello(session.buffered);
  if (hello === null) return "incomplete";

  // Like PostgreSQL, require ALPN for TLS without an SSLRequest, against protocol confusion.
  if (session.clientTls === "none" && !hello.offersPostgres) {
    session.close();
    return "closed";
  }

  const { tls, passthroughName } = session.loop.settings;
  const [firstLabel] = hello.serverName.toLowerCase().split(".");
  if (tls === "passthrough" || firstLabel === passthroughName) return "passthrough";
  session.run("negotiating", acceptTls(session));
  return "terminated";
}

/** Completes the TLS handshake that the buffered bytes begin. The client's startup packet comes next. */
function* acceptTls(session: Session): RouterScript<void> {
  const { client, buffered } = session;
  session.buffered = NO_BYTES;
  session.clientTls = "terminated";
  yield* client.handshake(buffered);
  session.stage = "opening";
  client.watch(POLL_EVENT.readable);
}
