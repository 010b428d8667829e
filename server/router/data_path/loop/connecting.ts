/**
 * Takes a client from its first packet to a server: the waiting room, the connect, pg_hba.conf and the login. Or
 * refuses it.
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
import type { RoutingTarget } from "../route_table.ts";
import { MoveObstacle, NoAnswer, type RouterScript, ServerRefusal } from "../scripts/exchange.ts";
import { isScramRequest, relayScram } from "../scripts/log_in.ts";
import { type ClientRefusal, encodeClientRefusal, parseFirstPacket, withStartupParameter } from "../wire/startup.ts";
import type { HbaVerdict, RelayedConnection } from "./hba_check.ts";
import { endUnmovedSession, parkSession } from "./holding.ts";
import { knownObstacle } from "./inspecting.ts";
import { WOULD_BLOCK } from "../io/libc.ts";
import type { ClientRefusalReason } from "./messages.ts";
import { onRelayEvents, relayText, startRelay } from "./relay.ts";
import { ENCRYPTION_ANSWER, POLL_EVENT, type Socket } from "../io/sockets.ts";
import { type Loop, NOTHING_HELD, type ReadableSession, type Session } from "./state.ts";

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

function enterWaitingRoom(session: Session): void {
  const { loop: { settings, waiting, shared, nowMs }, stage, failed } = session;
  session.releaseLoginSlot();
  const isNew = stage !== "waiting" && failed.length === 0;
  if (!shared.claim("waiting", session.slot, isNew ? settings.maxWaiting : Infinity)) {
    return refuseClient(session, "waiting_full");
  }
  if (failed.length > 0 && session.retryMs <= nowMs) {
    session.failed = [];
    session.retryMs = nowMs + RETRY_MS;
  }
  session.stage = "waiting";
  session.deadlineMs = session.routingSinceMs + session.loop.waitTimeoutMs;
  waiting.add(session);
}

/** Retries all waiting sessions in order of arrival. */
export function retryWaitingSessions(loop: Loop): void {
  loop.isLoginFree = false;
  for (const session of [...loop.waiting]) {
    if (session.retryMs > loop.nowMs || session.awaitsLogin && !session.claimLoginSlot()) continue;
    session.leaveWaitingRoom();
    connectToTarget(session);
  }
}

/** Begins to connect a session to a server; null if that has failed at once. */
export function openServer(session: Session, target: RoutingTarget): Socket | null {
  const server = session.loop.poller.connect(target, (events) => {
    if (session.stage === "open") onRelayEvents(session, events, true);
    else if (session.script && server) session.onScriptEvents(server, events);
    else onServerWithoutRelay(session, events);
  });
  if (server) session.target = target;
  return session.server = server;
}

function onServerWithoutRelay(session: Session, events: number): void {
  const { server } = session;
  if (!server) return;
  switch (session.stage) {
    case "connecting":
      return onConnected(session, server);
    case "asking":
      return onEncryptionAnswer(session, server);
    case "held":
      // An event of this iteration may be from before the hold.
      if (events & ~POLL_EVENT.readable & ~POLL_EVENT.writable) parkSession(session);
      return;
    default:
      // The server closed the connection before the client sent its startup packet.
      if (events & ~POLL_EVENT.writable) session.close();
  }
}

function onConnected(session: Session, server: Socket): void {
  const { loop: { libc }, portKind, hasTls } = session;
  const { member, name } = present(session.target, "a target");
  if (!libc.isConnected(server.fd)) return failConnect(session);
  session.log("debug", "A session begins", { door: portKind, member });
  if (!hasTls && !session.hasAgreedToTls) return forwardStartup(session, server);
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

function connectAgain(session: Session): void {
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
  session.failed = [...session.failed, member];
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

/** Checks the client's real address against pg_hba.conf. Without `encryption` it is that of a readable session. */
export function judgeClient(
  { loop, from, target, server, readable, hasTls }: Session,
  encryption: RelayedConnection["encryption"] = readable && !hasTls ? "none" : "tls",
): HbaVerdict {
  const { host, member } = present(target, "a target");
  return loop.access.judge({
    client: from.host,
    seen: loop.libc.ownAddress(present(server, "a server").fd).host,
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
  const { loop, asksEncryption, readable, held } = session;
  // A planned stop does not wait for a session that is being connected.
  if (session.stage === "connecting" && session.target && loop.isHeldBack(session.target)) return connectAgain(session);
  const verdict = asksEncryption ? null : judgeClient(session);
  if (verdict?.kind === "refused") return refuseByHba(session, verdict.why);
  const fits = verdict?.fits ?? (() => true);
  const needsProof = !fits(AUTHENTICATION_CODE.ok);
  if (needsProof && held.length > (readable?.startup.length ?? 0)) {
    return refuseByHba(session, "the client has sent a message before it was asked for a password");
  }
  const bytes = readable
    ? bytesOfRawText(startupPacketFor(session, readable) + rawTextOf(held, readable.startup.length))
    : held;
  session.held = NOTHING_HELD;
  session.lastTrafficMs = loop.nowMs;
  if (!server.sendAtOnce(bytes)) return session.close();
  loop.bytes[0] = (loop.bytes[0] ?? 0) + bytes.length;
  if (asksEncryption) {
    session.enter("asking");
    server.watch(POLL_EVENT.readable);
  } else if (session.hasTls || needsProof) {
    session.run("negotiating", logIn(session, server, fits));
  } else startRelay(session, server);
}

/**
 * Handles the response to an encryption request. The encryption is passed through, or the client continues in
 * plaintext.
 */
function onEncryptionAnswer(session: Session, server: Socket): void {
  const { client } = session;
  const answer = new Uint8Array(1);
  const got = server.receive(answer);
  if (got === WOULD_BLOCK) return;
  if (got !== 1) return session.close();
  const isEncrypted = answer[0] !== ENCRYPTION_ANSWER.none;
  if (isEncrypted && session.loop.settings.tls === "terminate") {
    session.disconnectServer();
    return refuseClient(session, "no_certificate");
  }
  if (isEncrypted) {
    const isGss = answer[0] === ENCRYPTION_ANSWER.gss;
    const verdict = judgeClient(session, isGss ? "gss" : "tls");
    if (verdict.kind === "refused") return refuseByHba(session, verdict.why);
    // GSS sends no certificate, so one long message less is expected.
    if (isGss) session.longResponses = 1;
  }
  if (!client.sendAtOnce(answer)) return session.close();
  if (isEncrypted) return startRelay(session, server);
  session.enter("opening");
  server.watch(POLL_EVENT.peerEnded);
  client.watch(POLL_EVENT.readable);
}

/** Starts relaying once the server has answered the startup packet. Over TLS, the router itself takes part in SCRAM. */
function* logIn(session: Session, socket: Socket, fits: (request: number) => boolean): RouterScript<void> {
  const { readable, from, hasTls } = session;
  const [client, server] = [session.lineTo(session.client), session.lineTo(socket)];
  try {
    let first = yield* server.receive();
    // The server may first send NegotiateProtocolVersion.
    if (first.type === "v") {
      yield* client.send(encodeRawMessage("v", first.body));
      first = yield* server.receive();
    }
    const { type } = first;
    let { body } = first;
    if (type === "E" && body.includes("client certificate")) {
      const hint =
        "Only PostgreSQL can check a certificate: set router.passthrough_name, and begin the host name with it.";
      body = `${body.slice(0, -1)}H${hint}\0\0`;
    }
    if (type === "R" && !fits(rawIntegerAt(body))) {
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
    relayText(session, client.unread, false);
    relayText(session, forClient + server.unread, true);
  } catch (error) {
    const isRefused = error instanceof ServerRefusal;
    const code = error instanceof NoAnswer ? "57P03" : "28000";
    // One try: a client that does not read gets no more time.
    session.client.send(
      isRefused
        ? bytesOfRawText(encodeRawMessage("E", error.body))
        : encodeClientRefusal({ code, message: `pgraft: ${messageOf(error)}` }),
    );
    if (!isRefused || !readable) throw error;
    readable.backend.loginError = error.body;
    session.close();
  }
}

/** Ends or reroutes the sessions that the routing table no longer allows. */
export function endOldSessions(loop: Loop): void {
  const { epoch, readers } = loop.table;
  for (const session of [...loop.sessions]) {
    const { target, stage } = session;
    if (target === null || stage === "cancelling" || stage === "closed") continue;
    const mayLive = target.epoch === 0 ? readers.includes(target.member) : target.epoch === epoch;
    if (!mayLive && !isLeftToServer(session)) reroute(session);
  }
}

/** In an upgrade's pause, a consumer must confirm the primary's last WAL. One may be behind TLS that passes through. */
function isLeftToServer({ loop: { table }, target, stage, readable }: Session): boolean {
  const isPaused = table.upgradeWaitMs > 0 && table.epoch === 0;
  return isPaused && !!target?.epoch && stage === "open" && (!readable || readable.login.isReplication);
}

/** Routes a session again if it is still connecting, and parks it if it is held. Otherwise terminates it. */
function reroute(session: Session): void {
  const { loop: { table, isHolding, round }, readable, stage } = session;
  if (readable?.move) return parkSession(session);
  if (stage === "connecting") return connectAgain(session);
  if (isHolding && !session.hasLogin) {
    return endUnmovedSession(
      session,
      knownObstacle(session) ?? round?.cursors.get(session) ??
        new MoveObstacle(stage === "open" && !session.isIdle ? "open_transaction" : "unreadable"),
    );
  }
  const why = table.servers.length === 0 && table.why || "the primary is changing";
  // No statement has run, so a pool may simply try again, and libpq goes on to the next host.
  if (session.hasLogin) {
    return session.terminate("epoch_over", { code: "57P03", message: `pgraft: ${why}; connect again` });
  }
  session.terminate("epoch_over", {
    code: "08006",
    message: `pgraft: the connection to the server is lost: ${why}`,
    hint: session.outcomeHint,
  });
}

/** Refuses a client with an ErrorResponse, in a way that lets it display that. */
export function refuseClient(session: Session, reason: ClientRefusalReason, detail = ""): void {
  const { loop, client, held } = session;
  loop.counters.refused[reason] += 1;
  const refusal = refusalOf(session, reason, detail);
  session.log("info", "The router refused a client", { door: session.portKind, reason, detail: refusal.message });
  session.leaveWaitingRoom();
  function refuseAfterStartup(): void {
    session.enter("refusing");
    session.held = encodeClientRefusal(refusal);
    client.watch(POLL_EVENT.readable);
  }
  function* refuseInsideTls(): RouterScript<void> {
    yield* client.handshake(held);
    refuseAfterStartup();
  }
  if (session.asksEncryption && !session.server) {
    // Without a certificate of the router's, the client can display an error only after its request is declined.
    if (client.sendAtOnce(Uint8Array.of(ENCRYPTION_ANSWER.none))) return refuseAfterStartup();
  } else if (
    parseFirstPacket(held).kind === "tls" && !session.hasTls && reason !== "startup_timeout" &&
    loop.poller.openssl.hasCertificates
  ) {
    // The handshake was meant to be passed through. The router completes it itself, so that it can send the error.
    return session.run("negotiating", refuseInsideTls());
  } else client.send(encodeClientRefusal(refusal));
  session.close();
}

function refusalOf({ loop, portKind }: Session, reason: ClientRefusalReason, detail: string): ClientRefusal {
  const { settings, table } = loop;
  const again = "Try again; pgraft ctl status shows the cluster.";
  switch (reason) {
    case "wait_timeout": {
      const what = portKind === "read_write" ? "no primary takes sessions" : "no node can be read";
      const why = loop.hasLease || table.isRejected
        ? table.why
        : "this node has no contact with a majority of the cluster";
      const because = why === "" ? "" : `: ${why}`;
      const message = `pgraft: ${what}${because}`;
      return { code: "57P03", message, hint: again };
    }
    case "waiting_full":
      return {
        code: "53300",
        message: `pgraft: ${settings.maxWaiting} sessions wait already, or half as many from this address`,
        hint: `${again} The limit is max_waiting in [router].`,
      };
    case "logins_full":
      return {
        code: "53300",
        message: `pgraft: ${table.maxLogins} sessions are logging in already, or half as many from this address`,
        hint: `${again} The limit is max_logins in [router].`,
      };
    case "too_many":
      return {
        code: "53300",
        message: `pgraft: there are ${settings.maxConnections} sessions already`,
        hint: "The limit is max_connections in [router].",
      };
    case "unreachable":
      return { code: "08006", message: `pgraft: ${detail}`, hint: again };
    case "not_allowed":
      return {
        code: "28000",
        message: detail,
        hint: "The router checks the client's address and its own against the rules in pgraft ctl hba list.",
      };
    case "no_certificate":
      return {
        code: "57P03",
        message: "pgraft: the router cannot terminate TLS: it has no usable certificate",
        hint: "Check tls_cert in [postgresql] and that OpenSSL 3 is installed, then restart the router.",
      };
    case "bad_startup":
      return { code: "08P01", message: `pgraft: not a PostgreSQL client: ${detail}` };
    case "removed_option":
      return {
        code: "22023",
        message: "pgraft: the parameter pgraft.read_after was removed",
        hint: "Remove it from the connection options. To read your own writes, connect to the read-write port.",
      };
    case "startup_timeout":
      return { code: "08P01", message: "pgraft: no startup packet came in time" };
  }
}
