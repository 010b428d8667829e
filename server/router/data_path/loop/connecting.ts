/**
 * Connects a new client to a server: chooses one or waits for one, and opens the connection. Until server_startup.ts
 * forwards the client's first packet, a failed connect is retried without the client noticing.
 *
 * @module
 */
import { messageOf, present } from "../../../../base/mod.ts";
import { POLL_EVENT, type Socket } from "../io/sockets.ts";
import { isPrimaryTarget, type RoutingTarget } from "../route_table.ts";
import type { RouterScript } from "../scripts/exchange.ts";
import type { Loop, Session } from "../state/session.ts";
import { parkSession } from "./parking.ts";
import { refuseClient, reportLoginFailure } from "./refusals.ts";
import { onRelayEvents } from "./relay.ts";
import { forwardStartup, onEncryptionResponse } from "./server_startup.ts";

/** The delay before an unreachable node is tried again. */
const RETRY_MS = 100;
/** A connect that its client gives up after this long counts as failed. No client can make a connect slow. */
const ABANDONED_CONNECT_MS = 500;
/** All other events mean that the peer has closed the connection, or that it has failed. */
const DATA_EVENTS = POLL_EVENT.readable | POLL_EVENT.writable;

/** Connects a client to a server after its first packet. If there is no server, the client waits. */
export function connectClient(session: Session): void {
  if (!session.quotas.claimSession()) return refuseClient(session, "too_many");
  session.restartWait();
  connectToTarget(session);
}

/** Tries servers until a connect begins. `chooseTarget` skips those that have failed, so the loop ends. */
function connectToTarget(session: Session): void {
  const { loop } = session;
  session.client.watch(POLL_EVENT.peerEnded);
  for (;;) {
    const target = session.attempts.isBackingOff(loop.nowMs) ? null : session.chooseTarget();
    if (target === null || !session.quotas.claimLogin()) return enterWaitingRoom(session);
    if (openServer(session, target)) return session.enter("connecting", loop.settings.connectTimeoutMs);
    noteFailure(session, target);
  }
}

/** Queues a session that has no server or no login slot. Only a new arrival can be refused for a full queue. */
function enterWaitingRoom(session: Session): void {
  const { stage, attempts } = session;
  const { settings, waiting, nowMs } = session.loop;
  session.quotas.releaseLogin();
  const isNew = stage !== "waiting" && !attempts.hasFailures;
  if (!session.quotas.claimWaiting(isNew ? settings.maxWaiting : Infinity)) {
    return refuseClient(session, "waiting_full");
  }

  // Give the servers that have failed another chance after a pause.
  if (attempts.hasFailures && !attempts.isBackingOff(nowMs)) {
    attempts.clearFailures();
    attempts.backOffUntil(nowMs + RETRY_MS);
  }
  session.awaitServer("waiting");
  waiting.add(session);
}

/** Retries all waiting sessions in order of arrival. */
export function retryWaitingSessions(loop: Loop): void {
  loop.wasLoginSlotReleased = false;
  for (const session of [...loop.waiting]) {
    if (session.attempts.isBackingOff(loop.nowMs)) continue;
    if (session.quotas.awaitsLogin && !session.quotas.claimLogin()) continue;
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
  if (server) session.attachServer(server, target);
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
      // The session is paused for a planned stop. Only a disconnect counts: other events may predate the pause.
      if (events & ~DATA_EVENTS) parkSession(session);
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
  const { loop, portKind, hasServerTls } = session;
  const { member, name } = present(session.target, "a target");
  if (!loop.poller.tcp.isConnected(server.fd)) return failConnect(session);
  session.log("debug", "router_session_started", "Session started", { listener: portKind, target_node: member });
  if (session.clientTls === "none" && !hasServerTls) return beginLogin(session, server);

  function* beginTls(): RouterScript<void> {
    try {
      yield* server.requestTls();
      // With passthrough, the client's own handshake follows instead.
      if (hasServerTls) yield* server.connectTls(name);
    } catch (error) {
      return failConnect(session, messageOf(error));
    }
    beginLogin(session, server);
  }
  session.run("connecting", beginTls());
}

function beginLogin(session: Session, server: Socket): void {
  // A hold may have begun during the connect, and the planned stop does not wait for this session.
  if (session.target && session.loop.isAboutToStop(session.target)) return connectAgain(session);
  forwardStartup(session, server);
}

/** Drops a session's server connection, and chooses a server again. */
export function connectAgain(session: Session): void {
  session.abortScript();
  session.disconnectServer();
  connectToTarget(session);
}

/** Tries another server after a failed connect. Nothing has been sent to the client yet. */
export function failConnect(session: Session, cause?: string): void {
  if (session.target) noteFailure(session, session.target, cause);
  connectAgain(session);
}

/** Closes a session whose client has left during the TCP connect. Its own timeout may be shorter than the router's. */
export function abandonConnect(session: Session): void {
  const { loop, target, deadlineMs } = session;
  const startMs = deadlineMs - loop.settings.connectTimeoutMs;
  if (target && loop.nowMs - startMs >= ABANDONED_CONNECT_MS) reportFailedConnect(loop, target);
  session.close();
}

/** Lets the main thread keep all loops' readers away from a standby. The primary has no alternative. */
export function reportFailedConnect(loop: Loop, target: RoutingTarget): void {
  if (!isPrimaryTarget(target)) loop.main.emit({ kind: "standby_failed", target });
}

function noteFailure(session: Session, target: RoutingTarget, cause?: string): void {
  const message = `node ${target.member} is unreachable at ${target.host} port ${target.port}`;
  session.attempts.recordFailure(target);
  reportLoginFailure(session);
  reportFailedConnect(session.loop, target);
  session.connectError = cause ? `${message}: ${cause}` : message;
}
