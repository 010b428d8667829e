import { messageOf, present } from "../../../base/mod.ts";
import type { RoutingTarget } from "../route_table.ts";
import { MoveObstacle, type RouterScript } from "../scripts/line.ts";
import { bytesOfRawText, type RawText, rawTextOf } from "../wire/framing.ts";
import { type Login, withStartupParameter } from "../wire/startup.ts";
import { endIfPidIsStale } from "./cancels.ts";
import type { HbaVerdict, RelayedConnection } from "./hba_check.ts";
import { endUnmovedSession, knownObstacle, parkSession } from "./holding.ts";
import { refuseClient, REFUSES_ENCRYPTION } from "./refusing.ts";
import { HANGUP_ONLY, onServerEvents, startRelay } from "./relay.ts";
import {
  handshakeTls,
  onScriptEvents,
  requestTls,
  runSessionScript,
} from "./script_runner.ts";
import { POLL_EVENT } from "./sockets.ts";
import {
  addEndpoint,
  closeRouterSession,
  disconnectServer,
  type Endpoint,
  isHolding,
  leaveWaitingRoom,
  logRateLimited,
  NOTHING_HELD,
  type ReadableSession,
  releaseLoginSlot,
  type RouterLoop,
  type RouterSession,
  setPollInterest,
} from "./state.ts";
import { chooseTarget } from "./stats.ts";
import {
  claimLoginSlot,
  outcomeHint,
  terminateSession,
} from "./termination.ts";
import { beginLogin } from "./tls_login.ts";

/** The delay before an unreachable node is tried again. */
const RETRY_MS = 100;
/** The router turns it on for the sessions of the read-only port on a primary. */
export const READ_ONLY_SETTING = "default_transaction_read_only";

/** Connects a client to a server after its first packet. If there is no server, the client waits. */
export function connectClient(loop: RouterLoop, session: RouterSession): void {
  if (!loop.shared.claimSession(loop.settings.maxConnections)) {
    return refuseClient(loop, session, "too_many");
  }
  session.routingSinceMs = loop.nowMs;
  connectToTarget(loop, session);
}

function connectToTarget(loop: RouterLoop, session: RouterSession): void {
  setPollInterest(loop, session.client, HANGUP_ONLY);
  for (;;) {
    const target = session.retryMs > loop.nowMs
      ? null
      : chooseTarget(loop, session);
    if (target === null) return enterWaitingRoom(loop, session);
    if (!claimLoginSlot(loop, session)) return enterWaitingRoom(loop, session);
    if (beginConnect(loop, session, target)) return;
    noteFailure(session, target);
  }
}

function enterWaitingRoom(loop: RouterLoop, session: RouterSession): void {
  const { settings, waiting, shared: { quotas } } = loop;
  releaseLoginSlot(loop, session);
  const isNew = session.stage !== "waiting" && session.failed.length === 0;
  const limit = isNew ? settings.maxWaiting : Infinity;
  if (!quotas.claim("waiting", session.slot, limit)) {
    return refuseClient(loop, session, "waiting_full");
  }
  if (session.failed.length > 0 && session.retryMs <= loop.nowMs) {
    session.failed = [];
    session.retryMs = loop.nowMs + RETRY_MS;
  }
  session.stage = "waiting";
  session.deadlineMs = session.routingSinceMs + settings.waitTimeoutMs;
  waiting.add(session);
}

/** Retries all waiting sessions in order of arrival. */
export function retryWaitingSessions(loop: RouterLoop): void {
  loop.isLoginFree = false;
  if (loop.waiting.size === 0) return;
  for (const session of [...loop.waiting]) {
    if (session.retryMs > loop.nowMs) continue;
    if (session.awaitsLogin && !claimLoginSlot(loop, session)) continue;
    leaveWaitingRoom(loop, session);
    connectToTarget(loop, session);
  }
}

/** Begins to connect; false when that failed at once. */
function beginConnect(
  loop: RouterLoop,
  session: RouterSession,
  target: RoutingTarget,
): boolean {
  if (!openServerEndpoint(loop, session, target)) return false;
  session.stage = "connecting";
  session.deadlineMs = loop.nowMs + loop.settings.connectTimeoutMs;
  return true;
}

/** Gives a session a connection to a server, which is writable once it stands or has failed; null if that is at once. */
export function openServerEndpoint(
  loop: RouterLoop,
  session: RouterSession,
  target: RoutingTarget,
): Endpoint | null {
  const fd = loop.sockets.connect(target);
  if (fd === null) return null;
  const server = addEndpoint(loop, fd, POLL_EVENT.writable, (events) => {
    if (session.stage === "open") onServerEvents(loop, session, events);
    else if (session.script) onScriptEvents(loop, session, server, events);
    else onServerWithoutRelay(loop, session, events);
  });
  session.target = target;
  return session.server = server;
}

/** Handles server socket events while the session is not open. */
function onServerWithoutRelay(
  loop: RouterLoop,
  session: RouterSession,
  events: number,
): void {
  const { server } = session;
  if (!server) return;
  switch (session.stage) {
    case "connecting":
      return onConnected(loop, session, server);
    case "asking":
      return onEncryptionAnswer(loop, session, server);
    case "held":
      // An event of this iteration may be from before the hold.
      if (events & ~POLL_EVENT.readable & ~POLL_EVENT.writable) {
        parkSession(loop, session);
      }
      return;
    default:
      // The server closed the connection before the client sent its startup packet.
      if (events & ~POLL_EVENT.writable) closeRouterSession(loop, session);
  }
}

function onConnected(
  loop: RouterLoop,
  session: RouterSession,
  server: Endpoint,
): void {
  if (!loop.sockets.isConnected(server.fd)) return failConnect(loop, session);
  const waitedMs = loop.nowMs - session.routingSinceMs;
  const { counters } = loop;
  counters.longestWaitEverMs = Math.max(counters.longestWaitEverMs, waitedMs);
  const { from, portKind, target } = session;
  logRateLimited(loop, "debug", "A session begins", {
    client: from,
    door: portKind,
    member: target?.member ?? 0,
  });
  if (!session.hasTls && !session.hasAgreedToTls) {
    return forwardStartup(loop, session, server);
  }
  runSessionScript(
    loop,
    session,
    "connecting",
    beginServerTls(loop, session, server),
  );
}

function* beginServerTls(
  loop: RouterLoop,
  session: RouterSession,
  server: Endpoint,
): RouterScript<void> {
  try {
    yield* requestTls(loop, server);
    if (session.hasTls) {
      yield* handshakeTls(
        loop,
        server,
        present(session.target, "a target").name,
      );
    }
  } catch (error) {
    session.script = null;
    return failConnect(loop, session, messageOf(error));
  }
  forwardStartup(loop, session, server);
}

/** The startup packet for a session's present server. On a primary, the read-only port gives no right to write. */
export function startupPacketFor(
  { portKind, target }: RouterSession,
  { startup, login }: ReadableSession,
): RawText {
  return portKind === "read_only" && target?.epoch &&
      login?.isReplication === false
    ? withStartupParameter(startup, READ_ONLY_SETTING, "on")
    : startup;
}

/** Forwards the client's first packet. The socket's send buffer is empty, so all of it fits. */
export function forwardStartup(
  loop: RouterLoop,
  session: RouterSession,
  server: Endpoint,
): void {
  const { asksEncryption, readable } = session;
  const login = readable?.login ?? null;
  const encryption = readable === null || session.hasTls ? "tls" : "none";
  const verdict = asksEncryption
    ? null
    : judgeClient(loop, session, encryption, login);
  if (verdict?.kind === "refused") {
    return refuseByHba(loop, session, verdict.why);
  }
  const needsProof = verdict?.needsProof ?? false;
  if (needsProof && session.held.length > (readable?.startup.length ?? 0)) {
    return refuseByHba(
      loop,
      session,
      "the client has sent a message before it was asked for a password",
    );
  }
  const held = readable === null ? session.held : bytesOfRawText(
    startupPacketFor(session, readable) +
      rawTextOf(session.held, readable.startup.length),
  );
  session.held = NOTHING_HELD;
  session.lastTrafficMs = loop.nowMs;
  const sent = loop.sockets.send(server.fd, held, held.length);
  if (sent !== held.length) return closeRouterSession(loop, session);
  loop.counters.bytes[0] = (loop.counters.bytes[0] ?? 0) + sent;
  if (asksEncryption) {
    session.stage = "asking";
    session.deadlineMs = loop.nowMs + loop.settings.startupTimeoutMs;
    return setPollInterest(loop, server, POLL_EVENT.readable);
  }
  if (session.hasTls || needsProof) {
    beginLogin(loop, session, server, needsProof);
  } else startRelay(loop, session, server);
}

/** Checks the client's real address against pg_hba.conf. */
export function judgeClient(
  loop: RouterLoop,
  session: RouterSession,
  encryption: RelayedConnection["encryption"],
  login: Login | null,
): HbaVerdict {
  const { host, member } = present(session.target, "a target");
  return loop.access.judge({
    client: session.host,
    seen: loop.sockets.ownAddress(present(session.server, "a server").fd).host,
    server: host,
    hbaVersions: loop.table.hbaVersions[member] ?? null,
    encryption,
    login,
  }, loop.nowMs);
}

function refuseByHba(
  loop: RouterLoop,
  session: RouterSession,
  why: string,
): void {
  disconnectServer(loop, session);
  refuseClient(loop, session, "not_allowed", why);
}

const TAKES_GSS = "G".charCodeAt(0);
const ONE_BYTE = new Uint8Array(1);

/** Handles the response to an encryption request. The encryption passes through, or the client goes on in clear. */
function onEncryptionAnswer(
  loop: RouterLoop,
  session: RouterSession,
  server: Endpoint,
): void {
  const got = loop.sockets.receive(server.fd, ONE_BYTE);
  if (got === -1) return;
  const { client } = session;
  const [answer] = ONE_BYTE;
  if (got === 1 && answer !== REFUSES_ENCRYPTION) {
    const encryption = answer === TAKES_GSS ? "gss" : "tls";
    const verdict = judgeClient(loop, session, encryption, null);
    if (verdict.kind === "refused") {
      return refuseByHba(loop, session, verdict.why);
    }
    // GSS sends no certificate, so one long message less is expected.
    if (encryption === "gss") session.longResponses = 1;
  }
  if (got !== 1 || loop.sockets.send(client.fd, ONE_BYTE, 1) !== 1) {
    return closeRouterSession(loop, session);
  }
  if (answer !== REFUSES_ENCRYPTION) {
    return startRelay(loop, session, server);
  }
  session.stage = "opening";
  session.deadlineMs = loop.nowMs + loop.settings.startupTimeoutMs;
  setPollInterest(loop, server, HANGUP_ONLY);
  setPollInterest(loop, client, POLL_EVENT.readable);
}

/** Tries another server after a failed connect. Nothing has been sent to the client yet. */
export function failConnect(
  loop: RouterLoop,
  session: RouterSession,
  why = "",
): void {
  const { target } = session;
  if (target) noteFailure(session, target);
  if (why !== "") session.connectError += `: ${why}`;
  disconnectServer(loop, session);
  connectToTarget(loop, session);
}

function noteFailure(
  session: RouterSession,
  { member, host, port }: RoutingTarget,
): void {
  session.failed = [...session.failed, member];
  session.connectError =
    `node ${member} can't be reached at ${host} port ${port}`;
}

/** Routes a session again if it is still connecting, and parks it if it is held. Otherwise terminates it. */
function rerouteSession(loop: RouterLoop, session: RouterSession): void {
  if (session.readable?.move) return parkSession(loop, session);
  if (session.stage === "connecting") {
    session.script = null;
    disconnectServer(loop, session);
    return connectToTarget(loop, session);
  }
  if (isHolding(loop.stop) && !session.hasLogin) {
    const why = session.stage === "open" ? "open_transaction" : "unreadable";
    return endUnmovedSession(
      loop,
      session,
      knownObstacle(loop, session) ?? new MoveObstacle(why),
    );
  }
  terminateSession(loop, session, "epoch_over", {
    code: "08006",
    message: `pgraft: the connection to the server is lost: ${
      loop.table.servers.length === 0 && loop.table.why ||
      "the primary is changing"
    }`,
    hint: outcomeHint(session),
  });
}

/** Ends or reroutes the sessions that the routing table no longer allows. */
export function endOldSessions(loop: RouterLoop): void {
  const { epoch, readers } = loop.table;
  for (const session of [...loop.sessions]) {
    const { target } = session;
    endIfPidIsStale(loop, session);
    if (
      target === null || session.stage === "cancelling" ||
      session.stage === "closed"
    ) continue;
    const mayLive = target.epoch === 0
      ? readers.includes(target.member)
      : target.epoch === epoch;
    if (!mayLive) rerouteSession(loop, session);
  }
}
