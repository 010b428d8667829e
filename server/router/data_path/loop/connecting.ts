/**
 * Takes a client from its first packet to an open session: chooses a server or waits for one, connects, checks
 * pg_hba.conf and starts the login. Until the first packet is forwarded, a failed connect is retried without
 * the client noticing.
 *
 * @module
 */
import { messageOf, present } from "../../../../base/mod.ts";
import {
  AUTHENTICATION_CODE,
  bytesOfRawText,
  encodeRawMessage,
  rawIntegerAt,
  type RawText,
  rawTextOf,
} from "../../../../pg/protocol/mod.ts";
import { WOULD_BLOCK } from "../io/libc.ts";
import { ENCRYPTION_RESPONSE, POLL_EVENT, type Socket } from "../io/sockets.ts";
import type { RoutingTarget } from "../route_table.ts";
import { NoResponseError, type RouterScript, ServerError } from "../scripts/exchange.ts";
import { isScramRequest, relayScram } from "../scripts/log_in.ts";
import { encodeClientRefusal, withStartupParameter } from "../wire/startup.ts";
import type { HbaVerdict, RelayedConnection } from "../hba_check.ts";
import { parkSession } from "./holding.ts";
import type { ReadableSession } from "../state/readable_session.ts";
import { refuseClient } from "./refusals.ts";
import { onRelayEvents, relayText, startRelay } from "./relay.ts";
import { BYTES_FROM, type Loop, NO_BYTES, type Session } from "../state/session.ts";

/** The delay before an unreachable node is tried again. */
const RETRY_MS = 100;
/** The router turns it on for the sessions of the read-only port on a primary. */
export const READ_ONLY_SETTING = "default_transaction_read_only";

/** Connects a client to a server after its first packet. If there is no server, the client waits. */
export function connectClient(session: Session): void {
  const { shared, settings, nowMs } = session.loop;
  if (!shared.claimSession(settings.maxConnections)) return refuseClient(session, "too_many");
  session.routingSinceMs = nowMs;
  connectToTarget(session);
}

function connectToTarget(session: Session): void {
  const { loop } = session;
  session.client.watch(POLL_EVENT.peerEnded);
  for (;;) {
    const target = session.retryMs > loop.nowMs ? null : loop.chooseTarget(session);
    if (target === null || !session.claimLoginSlot()) return enterWaitingRoom(session);
    if (openServer(session, target)) return session.enter("connecting", loop.settings.connectTimeoutMs);
    noteFailure(session, target);
  }
}

/** Queues a session that has no server or no login slot. Only a new arrival can be refused for a full queue. */
function enterWaitingRoom(session: Session): void {
  const { loop: { settings, waiting, shared, nowMs }, stage, failedMembers } = session;
  session.releaseLoginSlot();
  const isNew = stage !== "waiting" && failedMembers.length === 0;
  if (!shared.claim("waiting", session.slot, isNew ? settings.maxWaiting : Infinity)) {
    return refuseClient(session, "waiting_full");
  }

  // Give the servers that have failed another chance after a pause.
  if (failedMembers.length > 0 && session.retryMs <= nowMs) {
    session.failedMembers = [];
    session.retryMs = nowMs + RETRY_MS;
  }
  session.stage = "waiting";
  session.deadlineMs = session.routingSinceMs + session.loop.waitTimeoutMs;
  waiting.add(session);
}

/** Retries all waiting sessions in order of arrival. */
export function retryWaitingSessions(loop: Loop): void {
  loop.wasLoginSlotReleased = false;
  for (const session of [...loop.waiting]) {
    if (session.retryMs > loop.nowMs) continue;
    if (session.awaitsLoginSlot && !session.claimLoginSlot()) continue;
    session.leaveWaitingRoom();
    connectToTarget(session);
  }
}

/** Begins to connect a session to a server; null if that has failed at once. */
export function openServer(session: Session, target: RoutingTarget): Socket | null {
  const server = session.loop.poller.connect(target, (events) => {
    if (session.stage === "open") onRelayEvents(session, events, "server");
    else if (session.script && server) session.onScriptEvents(server, events);
    else onServerWithoutRelay(session, events);
  });
  if (server) session.target = target;
  session.server = server;
  return server;
}

/** Handles a server's events in the stages in which neither the relay nor a script reads it. */
function onServerWithoutRelay(session: Session, events: number): void {
  const { server } = session;
  if (!server) return;
  switch (session.stage) {
    case "connecting":
      return onConnected(session, server);
    case "requesting_encryption":
      return onEncryptionResponse(session, server);
    case "held":
      // An event of this iteration may be from before the hold.
      if (events & ~POLL_EVENT.readable & ~POLL_EVENT.writable) parkSession(session);
      return;
    default:
      // The server closed the connection before the client sent its startup packet.
      if (events & ~POLL_EVENT.writable) session.close();
  }
}

/**
 * Continues after the TCP connect. If the client uses TLS with the router's consent, the server must agree to it too.
 */
function onConnected(session: Session, server: Socket): void {
  const { loop: { libc }, portKind, hasTls } = session;
  const { member, name } = present(session.target, "a target");
  if (!libc.isConnected(server.fd)) return failConnect(session);
  session.log("debug", "A session begins", { door: portKind, member });
  if (session.clientTls === "none") return forwardStartup(session, server);

  function* beginTls(): RouterScript<void> {
    try {
      yield* server.requestTls();
      if (hasTls) yield* server.handshake(name);
    } catch (error) {
      return failConnect(session, messageOf(error));
    }
    forwardStartup(session, server);
  }
  session.run("connecting", beginTls());
}

/** Drops a session's server connection, and chooses a server again. */
export function connectAgain(session: Session): void {
  session.script = null;
  session.disconnectServer();
  connectToTarget(session);
}

/** Tries another server after a failed connect. Nothing has been sent to the client yet. */
export function failConnect(session: Session, why = ""): void {
  if (session.target) noteFailure(session, session.target);
  if (why !== "") session.connectError += `: ${why}`;
  connectAgain(session);
}

function noteFailure(session: Session, { member, host, port }: RoutingTarget): void {
  session.failedMembers = [...session.failedMembers, member];
  session.connectError = `node ${member} can't be reached at ${host} port ${port}`;
}

/**
 * The startup packet for a session's current server. On a primary, sessions of the read-only port are made read-only.
 */
export function startupPacketFor({ portKind, target }: Session, { startup, login }: ReadableSession): RawText {
  return portKind === "read_only" && target?.epoch && !login.isReplication
    ? withStartupParameter(startup, READ_ONLY_SETTING, "on")
    : startup;
}

/**
 * Checks the client's real address against pg_hba.conf. An unreadable session counts as TLS, unless `encryption` says
 * otherwise.
 */
export function checkClientHba(
  { loop, from, target, server, readable, hasTls }: Session,
  encryption: RelayedConnection["encryption"] = readable && !hasTls ? "none" : "tls",
): HbaVerdict {
  const { host, member } = present(target, "a target");
  return loop.access.judge({
    client: from.host,
    seen: loop.libc.localAddress(present(server, "a server").fd).host,
    server: host,
    hbaVersions: loop.table.hbaVersions[member] ?? null,
    encryption,
    login: readable?.login ?? null,
  }, loop.nowMs);
}

function refuseByHba(session: Session, why: string): void {
  session.disconnectServer();
  refuseClient(session, "not_allowed", why);
}

/** Forwards the client's first packet. */
export function forwardStartup(session: Session, server: Socket): void {
  const { loop, hasEncryptionRequest, readable, buffered } = session;
  // A planned stop does not wait for a session that is being connected.
  if (session.stage === "connecting" && session.target && loop.isAboutToStop(session.target)) {
    return connectAgain(session);
  }

  // A request for encryption is checked later, once the server's response has decided the encryption.
  const verdict = hasEncryptionRequest ? null : checkClientHba(session);
  if (verdict?.kind === "refused") return refuseByHba(session, verdict.why);
  const allowsMethod = verdict?.allowsMethod ?? (() => true);
  // The server may trust the router's address. If the client's own rule demands a password, nothing may reach the
  // server before it has asked for one.
  const needsPassword = !allowsMethod(AUTHENTICATION_CODE.ok);
  if (needsPassword && buffered.length > (readable?.startup.length ?? 0)) {
    return refuseByHba(session, "the client has sent a message before it was asked for a password");
  }

  const bytes = readable
    ? bytesOfRawText(startupPacketFor(session, readable) + rawTextOf(buffered, readable.startup.length))
    : buffered;
  session.buffered = NO_BYTES;
  session.lastTrafficMs = loop.nowMs;
  if (!server.sendAtOnce(bytes)) return session.close();
  loop.bytes[BYTES_FROM.client] = (loop.bytes[BYTES_FROM.client] ?? 0) + bytes.length;

  if (hasEncryptionRequest) {
    session.enter("requesting_encryption");
    server.watch(POLL_EVENT.readable);
  } else if (session.hasTls || needsPassword) {
    session.run("negotiating", logIn(session, server, allowsMethod));
  } else startRelay(session, server);
}

/**
 * Handles the response to an encryption request. The encryption is passed through, or the client continues in
 * plaintext.
 */
function onEncryptionResponse(session: Session, server: Socket): void {
  const { client } = session;
  const response = new Uint8Array(1);
  const size = server.receive(response);
  if (size === WOULD_BLOCK) return;
  if (size !== 1) return session.close();

  const isEncrypted = response[0] !== ENCRYPTION_RESPONSE.none;
  if (isEncrypted && session.loop.settings.tls === "terminate") {
    session.disconnectServer();
    return refuseClient(session, "no_certificate");
  }
  if (isEncrypted) {
    const isGss = response[0] === ENCRYPTION_RESPONSE.gss;
    const verdict = checkClientHba(session, isGss ? "gss" : "tls");
    if (verdict.kind === "refused") return refuseByHba(session, verdict.why);
    // GSS sends no certificate, so one long message less is expected.
    if (isGss) session.longResponses = 1;
  }

  if (!client.sendAtOnce(response)) return session.close();
  if (isEncrypted) return startRelay(session, server);
  session.enter("opening");
  server.watch(POLL_EVENT.peerEnded);
  client.watch(POLL_EVENT.readable);
}

/** Starts relaying once the server has answered the startup packet. Over TLS, the router itself takes part in SCRAM. */
function* logIn(session: Session, socket: Socket, allowsMethod: (request: number) => boolean): RouterScript<void> {
  const { readable, from, hasTls } = session;
  const client = session.connectionTo(session.client);
  const server = session.connectionTo(socket);
  try {
    let first = yield* server.receive();
    // The server may first send NegotiateProtocolVersion.
    if (first.type === "v") {
      yield* client.send(encodeRawMessage("v", first.body));
      first = yield* server.receive();
    }

    const { type } = first;
    const body = type === "E" ? withCertificateHint(first.body) : first.body;
    if (type === "R" && !allowsMethod(rawIntegerAt(body))) {
      throw new Error(
        `pg_hba.conf asks host "${from.host}" for a proof, but not the address from which the server sees the router`,
      );
    }

    let forClient = "";
    if (!hasTls || !isScramRequest(first)) {
      forClient = encodeRawMessage(type, body);
    } else if (readable) {
      readable.credential = yield* relayScram(client, server, body, (proof) => session.findVerifier(proof));
    }

    startRelay(session, socket);
    relayText(session, client.unread, "client");
    relayText(session, forClient + server.unread, "server");
  } catch (error) {
    // Send only once: a client that does not read gets no more time.
    session.client.send(encodeLoginFailure(error));
    if (!(error instanceof ServerError) || !readable) throw error;
    readable.backend.loginError = error.body;
    session.close();
  }
}

/** Adds a hint to the body of PostgreSQL's error about a client certificate, which only its text identifies. */
function withCertificateHint(body: RawText): RawText {
  if (!body.includes("client certificate")) return body;
  const hint = "Only PostgreSQL can check a certificate: set router.passthrough_name, and begin the host name with it.";
  return `${body.slice(0, -1)}H${hint}\0\0`;
}

function encodeLoginFailure(error: unknown): Uint8Array {
  if (error instanceof ServerError) return bytesOfRawText(encodeRawMessage("E", error.body));
  const code = error instanceof NoResponseError ? "57P03" : "28000";
  return encodeClientRefusal({ code, message: `pgraft: ${messageOf(error)}` });
}
