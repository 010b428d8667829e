/**
 * Reads what a new client sends before its login: a PROXY header, a request for encryption, a TLS handshake, and
 * finally a startup packet or a cancel request. connecting.ts and cancels.ts continue from there.
 *
 * @module
 */
import { Buffer } from "node:buffer";
import { WOULD_BLOCK } from "../io/libc.ts";
import { CONNECTION_LOST, POLL_EVENT } from "../io/sockets.ts";
import type { HandedClient } from "../ipc/shared_state.ts";
import type { RouterScript } from "../scripts/exchange.ts";
import { ProtocolState } from "../state/protocol_state.ts";
import { type Loop, Session } from "../state/session.ts";
import { readClientHello } from "../wire/client_hello.ts";
import { readProxyHeader } from "../wire/proxy_header.ts";
import { parseFirstPacket, readLogin } from "../wire/startup.ts";
import { beginCancel } from "./cancels.ts";
import { abandonConnect, connectClient } from "./connecting.ts";
import { dropClient, refuseClient } from "./refusals.ts";
import { onRelayEvents } from "./relay.ts";
import { answerEncryptionRequest, forwardStartup } from "./server_startup.ts";

const ENCRYPTION_REQUEST_BYTES = 8;
/** One for GSS and one for TLS. Each may cost a connection to a server, and restart `startup_timeout`. */
const MAX_ENCRYPTION_REQUESTS = 2;
/** What a client may send over TLS before its login. TLS has records without data, which no other limit counts. */
const MAX_TLS_BYTES_BEFORE_LOGIN = 256 << 10;

/** Creates the session of a client that was assigned to this loop. */
export function startSession(loop: Loop, client: HandedClient): void {
  const { settings, shared, counters } = loop;
  const slot = shared.quotas.slotOf(client.from.host);
  // Allow a burst from one address, but leave capacity for other addresses.
  if (!shared.quotas.claim("opening", slot, settings.maxConnections + shared.maxClientsInStartup)) {
    counters.refused.logins_full += 1;
    shared.releaseClient(loop.index);
    loop.libc.call.close(client.fd);
    return;
  }
  counters.accepted += 1;
  openSession(loop, client, slot, { isSelfTest: false });
}

/** Creates the session of a connection that has been admitted. */
export function openSession(
  loop: Loop,
  client: HandedClient,
  slot: number,
  { isSelfTest }: { readonly isSelfTest: boolean },
): Session {
  loop.needsFrequentSweeps = true;
  const session: Session = new Session(loop, client, slot, isSelfTest, (events) => {
    if (exceedsTlsLimit(session)) dropClient(session, "too much TLS input before the login");
    else if (session.stage === "open") onRelayEvents(session, events, "client");
    else if (session.script) session.onScriptEvents(session.client, events);
    else onClientWithoutRelay(session, events);
  });
  loop.sessions.add(session);
  return session;
}

function exceedsTlsLimit({ client, protocol }: Session): boolean {
  const isLoggedIn = protocol !== null && protocol.backend.readyCount > 0;
  return !isLoggedIn && client.tls !== null && client.tls.bytesReceived() > MAX_TLS_BYTES_BEFORE_LOGIN;
}

/** Handles a client's events in the stages in which neither the relay nor a script reads it. */
function onClientWithoutRelay(session: Session, events: number): void {
  const { loop, client, protocol } = session;
  switch (session.stage) {
    case "opening":
      return receive(session);
    case "refusing": {
      // The client can display the error only after it has sent its startup packet.
      const size = client.receive();
      if (size > 0) client.send(session.pendingRefusal);
      if (size !== WOULD_BLOCK) session.close();
      return;
    }
    case "connecting":
      return abandonConnect(session);
    case "cancelling":
      // The request continues without its client.
      return loop.poller.remove(client);
    case "held":
    case "parked":
      // The session is paused for a planned stop. Those whose clients have sent a request are restored first.
      if (events & CONNECTION_LOST) return session.close();
      if (protocol?.move) protocol.move.isClientWaiting = true;
      loop.needsFrequentRestores = true;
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
  const { access, nowMs } = session.loop;
  const header = readProxyHeader(session.buffered);
  if (header.kind === "partial") return;
  if (header.kind === "bad") {
    return refuseClient(
      session,
      "bad_startup",
      "missing PROXY protocol header, which proxy_protocol requires",
    );
  }
  const { size, from } = header;
  session.buffered = session.buffered.slice(size);
  if (from && !access.mayClaimAddress(session.from.host, from.host, nowMs)) {
    return refuseClient(
      session,
      "bad_startup",
      "PROXY protocol header from a remote host specifies a local address",
    );
  }
  session.awaitsProxyHeader = false;
  if (from === null) return;
  // All clients share the load balancer's address, so release its quota and use the client's.
  session.quotas.changeAddress(from.host);
  session.from = from;
}

/**
 * Acts on what a client has sent before its login. It runs after each read until the packet is complete, and again for
 * the packet that follows a request for encryption or a TLS handshake.
 */
function handleFirstPacket(session: Session): void {
  const packet = parseFirstPacket(session.buffered);
  session.hasEncryptionRequest = false;
  if (packet.kind === "partial") return;
  // PostgreSQL sends no error either. A driver that has given up on the connection may crash on one.
  if (packet.kind === "bad_length") return dropClient(session, "invalid startup packet length");
  if (packet.kind === "bad") return refuseClient(session, "bad_startup", packet.why);

  const asksForEncryption = packet.kind === "encryption" || packet.kind === "tls";
  if (packet.kind === "encryption") session.encryptionRequests += 1;
  const isDuplicate = session.encryptionRequests > MAX_ENCRYPTION_REQUESTS || (session.hasTls && asksForEncryption);
  if (isDuplicate) return refuseClient(session, "bad_startup", "duplicate encryption request");
  // Data after the request would reach the server before the router has checked the login.
  if (packet.kind === "encryption" && session.buffered.length > ENCRYPTION_REQUEST_BYTES) {
    return refuseClient(session, "bad_startup", "received unencrypted data after encryption request");
  }
  // Once the router has agreed to TLS, only a handshake may follow.
  if (session.clientTls === "agreed" && packet.kind !== "tls") return session.close();

  switch (packet.kind) {
    case "encryption":
      return onEncryptionRequest(session, packet.isTls ? "tls" : "gss");
    case "tls":
      return onClientHello(session);
    case "session":
      return onStartupPacket(session);
    case "cancel":
      session.quotas.releaseOpening();
      return beginCancel(session, packet);
  }
}

function onStartupPacket(session: Session): void {
  const login = readLogin(session.buffered);
  if (login === null) return refuseClient(session, "bad_startup", "invalid startup packet");
  session.protocol = new ProtocolState(session.buffered, login);
  passToServer(session);
}

/** Sends the buffered packet to a server. If one has declined encryption, the session is already connected to it. */
function passToServer(session: Session): void {
  session.quotas.releaseOpening();
  if (session.server) forwardStartup(session, session.server);
  else connectClient(session);
}

function onEncryptionRequest(session: Session, encryption: "tls" | "gss"): void {
  const { settings, poller, table } = session.loop;
  // The router cannot terminate GSS encryption. Clients that only prefer it ask for TLS next.
  if (encryption === "gss" && settings.tls === "terminate") return answerEncryptionRequest(session, "none");
  const offersTls = poller.openssl.hasCertificates && !table.isTlsUnknown;
  if (encryption === "tls" && offersTls) return answerEncryptionRequest(session, "tls");
  // The router cannot provide this encryption, or not yet, so the request waits for a server.
  session.hasEncryptionRequest = true;
  passToServer(session);
}

/** Terminates a client's TLS, or passes it through to a server. */
function onClientHello(session: Session): void {
  const { settings, poller } = session.loop;
  if (!poller.openssl.hasCertificates) {
    if (settings.tls === "terminate") return refuseClient(session, "no_certificate");
    return passToServer(session);
  }

  const hello = readClientHello(session.buffered);
  // The rest of the record comes with a later read.
  if (hello === null) return;
  // Like PostgreSQL, require ALPN for TLS without an SSLRequest, against protocol confusion.
  if (session.clientTls === "none" && !hello.offersPostgres) return session.close();

  // A client can choose passthrough by the first label of its SNI host name, as for a client certificate.
  const [firstLabel] = hello.serverName.toLowerCase().split(".");
  if (settings.tls === "passthrough" || firstLabel === settings.passthroughName) return passToServer(session);
  session.run("negotiating", terminateTls(session));
}

/** Completes the TLS handshake that the buffered bytes begin. The client's startup packet comes next. */
function* terminateTls(session: Session): RouterScript<void> {
  const { client, buffered } = session;
  session.clearBuffered();
  session.clientTls = "terminated";
  yield* client.acceptTls(buffered);
  // The handshake and the startup packet share one timeout.
  const { deadlineMs } = session;
  session.enter("opening");
  session.setDeadline(deadlineMs);
  client.watch(POLL_EVENT.readable);
}
