/**
 * Starts a client's login on a connected server: checks pg_hba.conf, forwards the first packet, and hands the session
 * to the relay. The router takes part in the login only if it terminates TLS, or must check how the server
 * authenticates the client.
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
import type { HbaVerdict, RelayedConnection } from "../hba_check.ts";
import { WOULD_BLOCK } from "../io/libc.ts";
import { ENCRYPTION_RESPONSE, POLL_EVENT, type Socket } from "../io/sockets.ts";
import { isPrimaryTarget } from "../route_table.ts";
import { NoResponseError, type RouterScript, ServerError } from "../scripts/exchange.ts";
import { isScramRequest, relayScram } from "../scripts/scram.ts";
import type { ProtocolState } from "../state/protocol_state.ts";
import type { Session } from "../state/session.ts";
import { encodeClientRefusal } from "../wire/refusal.ts";
import { withStartupParameter } from "../wire/startup.ts";
import { refuseClient } from "./refusals.ts";
import { recordTraffic, relayText, startRelay } from "./relay.ts";
import { clientConnectionOf, fetchVerifier, serverConnectionOf } from "./script_io.ts";

// The types of the server's messages.
const AUTHENTICATION = "R";
const ERROR_RESPONSE = "E";
const NEGOTIATE_PROTOCOL_VERSION = "v";

/** The router turns it on for the sessions of the read-only port on a primary. */
export const READ_ONLY_SETTING = "default_transaction_read_only";

/**
 * The startup packet for a session's current server. On a primary, sessions of the read-only port are made read-only.
 */
export function startupPacketFor({ portKind, target }: Session, { startup, login }: ProtocolState): RawText {
  if (portKind !== "read_only" || !isPrimaryTarget(target) || login.isReplication) return startup;
  return withStartupParameter(startup, READ_ONLY_SETTING, "on");
}

/**
 * Checks the client's real address against pg_hba.conf. A session whose encryption passes through counts as TLS,
 * unless `encryption` says otherwise.
 */
export function checkClientHba(
  { loop, from, target, server, protocol, hasServerTls, isSelfTest }: Session,
  encryption: RelayedConnection["encryption"] = protocol && !hasServerTls ? "none" : "tls",
): HbaVerdict {
  // The test has no password, and only pgraft's own lines of pg_hba.conf apply to its role.
  if (isSelfTest) return { kind: "admitted", allowsMethod: () => true };
  const { host, member } = present(target, "a target");
  const routerAddress = loop.poller.tcp.localAddress(present(server, "a server").fd);
  if (!routerAddress) return { kind: "refused", why: "the router could not determine its own address" };
  return loop.access.judge({
    client: from.host,
    seen: routerAddress.host,
    server: host,
    hbaVersions: loop.table.hbaVersions[member] ?? null,
    encryption,
    login: protocol?.login ?? null,
  }, loop.nowMs);
}

function refuseByHba(session: Session, why: string): void {
  session.disconnectServer();
  refuseClient(session, "not_allowed", why);
}

/** Forwards the client's first packet, unless pg_hba.conf refuses the client. */
export function forwardStartup(session: Session, server: Socket): void {
  if (session.hasEncryptionRequest) return forwardEncryptionRequest(session, server);

  const verdict = checkClientHba(session);
  if (verdict.kind === "refused") return refuseByHba(session, verdict.why);
  // The server may trust the router's address. If the client's own rule demands a password, nothing may reach the
  // server before it has asked for one.
  const needsPassword = !verdict.allowsMethod(AUTHENTICATION_CODE.ok);
  const startupBytes = session.protocol?.startup.length ?? 0;
  if (needsPassword && session.buffered.length > startupBytes) {
    return refuseByHba(session, "the client sent a message before the password request");
  }

  if (!trySendBuffered(session, server)) return session.close();
  if (session.hasServerTls || needsPassword) session.run("negotiating", logIn(session, server, verdict.allowsMethod));
  else startRelay(session, server);
}

/** The router answers for the server, so that it can refuse the client inside TLS if no server is available. */
export function answerEncryptionRequest(session: Session, answer: "tls" | "none"): void {
  // A server may have declined the other kind of encryption before.
  session.disconnectServer();
  session.quotas.releaseSession();
  session.clearBuffered();
  session.clientTls = answer === "tls" ? "agreed" : "none";
  if (!session.client.sendAtOnce(Uint8Array.of(ENCRYPTION_RESPONSE[answer]))) session.close();
}

/** Lets the server decide on encryption. The rules of pg_hba.conf depend on that, so they are checked afterwards. */
function forwardEncryptionRequest(session: Session, server: Socket): void {
  if (session.canAgreeToTls) {
    // The client has waited since before the router could offer TLS.
    session.enter("opening");
    session.client.watch(POLL_EVENT.readable);
    return answerEncryptionRequest(session, "tls");
  }
  if (!trySendBuffered(session, server)) return session.close();
  session.enter("requesting_encryption");
  server.watch(POLL_EVENT.readable);
}

/** Sends the client's buffered bytes. Returns whether the server's socket has accepted them all. */
function trySendBuffered(session: Session, server: Socket): boolean {
  const { protocol, buffered } = session;
  const bytes = protocol
    ? bytesOfRawText(startupPacketFor(session, protocol) + rawTextOf(buffered, protocol.startup.length))
    : buffered;
  session.clearBuffered();
  if (!server.sendAtOnce(bytes)) return false;
  recordTraffic(session, "client", bytes.length);
  return true;
}

/**
 * Handles the response to an encryption request. The encryption is passed through, or the client continues in
 * plaintext.
 */
export function onEncryptionResponse(session: Session, server: Socket): void {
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
    if (isGss) session.encryptedLogin.expectNoCertificate();
  }

  if (!client.sendAtOnce(response)) return session.close();
  if (isEncrypted) return startRelay(session, server);
  // The server has declined. Keep its connection for the client's next packet.
  session.enter("opening");
  server.watch(POLL_EVENT.peerEnded);
  client.watch(POLL_EVENT.readable);
}

/** Starts relaying once the server has answered the startup packet. Over TLS, the router itself takes part in SCRAM. */
function* logIn(session: Session, socket: Socket, allowsMethod: (request: number) => boolean): RouterScript<void> {
  const { protocol, from, hasServerTls } = session;
  const client = clientConnectionOf(session);
  const server = serverConnectionOf(socket);
  try {
    let first = yield* server.receive();
    if (first.type === NEGOTIATE_PROTOCOL_VERSION) {
      yield* client.send(encodeRawMessage(NEGOTIATE_PROTOCOL_VERSION, first.body));
      first = yield* server.receive();
    }

    const { type } = first;
    const body = type === ERROR_RESPONSE ? withCertificateHint(first.body) : first.body;
    if (type === AUTHENTICATION && !allowsMethod(rawIntegerAt(body))) {
      throw new Error(
        `pg_hba.conf requires authentication for host "${from.host}", but not for the router's ` +
          "address as seen by the server",
      );
    }

    // SCRAM can be bound to a TLS connection, so it cannot be relayed between two of them. Other methods can.
    let forClient = "";
    if (!hasServerTls || !isScramRequest(first)) {
      forClient = encodeRawMessage(type, body);
    } else if (protocol) {
      protocol.credential = yield* relayScram(client, server, body, (proof) => fetchVerifier(session, proof));
    }

    startRelay(session, socket);
    relayText(session, client.unread, "client");
    relayText(session, forClient + server.unread, "server");
  } catch (error) {
    // Send only once: a client that does not read gets no more time.
    session.client.send(encodeLoginFailure(error));
    if (!(error instanceof ServerError) || !protocol) throw error;
    // Closing the session logs this error with the client's real address.
    protocol.backend.loginError = error.body;
    session.close();
  }
}

/** Adds a hint to the body of PostgreSQL's error about a client certificate, which only its text identifies. */
function withCertificateHint(body: RawText): RawText {
  if (!body.includes("client certificate")) return body;
  const hint = "Certificate authentication requires TLS passthrough. Set router.passthrough_name, and use it as the " +
    "first label of the host name.";
  return `${body.slice(0, -1)}H${hint}\0\0`;
}

function encodeLoginFailure(error: unknown): Uint8Array {
  if (error instanceof ServerError) return bytesOfRawText(encodeRawMessage(ERROR_RESPONSE, error.body));
  const code = error instanceof NoResponseError ? "57P03" : "28000";
  return encodeClientRefusal({ code, message: `pgraft: ${messageOf(error)}` });
}
