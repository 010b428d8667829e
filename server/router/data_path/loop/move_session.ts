/**
 * One attempt to move an inspected session to another server: connects, logs in with the client's credential, and
 * rebuilds the session's state. restoring.ts uses it after a planned stop, and readers.ts for read-only sessions.
 *
 * @module
 */
import { present } from "../../../../base/mod.ts";
import { AUTHENTICATION_CODE } from "../../../../pg/protocol/mod.ts";
import type { Socket } from "../io/sockets.ts";
import { isPrimaryTarget, type RoutingTarget } from "../route_table.ts";
import { type RouterScript, ServerError } from "../scripts/exchange.ts";
import type { SessionSnapshot } from "../scripts/inspect_session.ts";
import { logInAgain } from "../scripts/log_in.ts";
import { type MoveBlocker, MoveRefusedError } from "../scripts/move_blocker.ts";
import { awaitReplay, rebuildSession, requireSpareConnections } from "../scripts/rebuild_session.ts";
import type { Session } from "../state/session.ts";
import { openServer, reportFailedConnect } from "./connecting.ts";
import { resumeRelay } from "./relay.ts";
import { fetchVerifier, serverConnectionOf } from "./script_io.ts";
import { checkClientHba, READ_ONLY_SETTING, startupPacketFor } from "./server_startup.ts";

/** Transient errors: the server is starting, stopping or has no free connection, or a table is locked. */
const TRANSIENT_SQLSTATES: readonly string[] = [
  "57P01", // admin_shutdown
  "57P02", // crash_shutdown
  "57P03", // cannot_connect_now
  "53300", // too_many_connections
  "55P03", // lock_not_available
];
/** This error is retried once: a server that has just opened may not have loaded its pg_hba rules yet. */
const INVALID_AUTHORIZATION = "28000";

/** How an attempt to move a session has ended. */
export type MoveOutcome =
  | { readonly kind: "moved" }
  /** Another attempt would end in the same way. */
  | { readonly kind: "refused"; readonly why: MoveBlocker | Error }
  /** The connect, the login or a query has failed, and another attempt may succeed. */
  | { readonly kind: "failed"; readonly why: Error };

/**
 * Logs in at a target and rebuilds the session there. The session continues if it is equivalent. Unless it has moved,
 * the caller must close the new connection.
 */
export function* moveSession(
  session: Session,
  target: RoutingTarget,
  snapshot: SessionSnapshot,
  { isFirstAttempt }: { readonly isFirstAttempt: boolean },
): RouterScript<MoveOutcome> {
  try {
    const blocker = yield* rebuildAt(session, target, snapshot);
    return blocker ? { kind: "refused", why: blocker } : { kind: "moved" };
  } catch (error) {
    if (!(error instanceof Error)) throw error;
    return { kind: isFinalFailure(error, isFirstAttempt) ? "refused" : "failed", why: error };
  }
}

/** Moves the session, unless it returns what in the session's state prevents that. */
function* rebuildAt(
  session: Session,
  target: RoutingTarget,
  snapshot: SessionSnapshot,
): RouterScript<MoveBlocker | null> {
  const { loop, portKind } = session;
  const protocol = present(session.protocol, "a moving session's messages");
  const { credential } = protocol;
  const socket = yield* connectTo(session, target);
  const verdict = checkClientHba(session);
  if (verdict.kind === "refused") throw new MoveRefusedError(verdict.why);
  if (credential?.kind === "none" && !verdict.allowsMethod(AUTHENTICATION_CODE.ok)) {
    throw new MoveRefusedError("pg_hba.conf now requires a password");
  }

  const server = serverConnectionOf(socket);
  const keyData = yield* logInAgain(
    server,
    startupPacketFor(session, protocol),
    credential ?? { kind: "other" },
    (proof) => fetchVerifier(session, proof),
  );
  if (!isPrimaryTarget(target)) {
    // The session must not see an older state than it has seen.
    yield* awaitReplay(server, snapshot.lsn);
  } else if (session.hasFormerServer) {
    // A reader that still has its standby must not take a connection that writers need.
    yield* requireSpareConnections(server);
  }
  const exemptSetting = portKind === "read_only" ? READ_ONLY_SETTING : null;
  const blocker = yield* rebuildSession(server, snapshot, exemptSetting);
  if (blocker) return blocker;

  protocol.finishMove(snapshot, keyData, server.asyncMessages);
  session.attempts.clearFailures();
  loop.moving.delete(session);
  loop.counters.moved += 1;
  resumeRelay(session, socket, server.unread);
  return null;
}

/** Opens the connection within `connect_timeout`, and then restores the deadline of the whole move. */
function* connectTo(session: Session, target: RoutingTarget): RouterScript<Socket> {
  const { loop, deadlineMs } = session;
  const server = openServer(session, target);
  session.setDeadline(loop.nowMs + loop.settings.connectTimeoutMs);
  try {
    if (server) yield* server.until("writable");
    if (!server || !loop.poller.tcp.isConnected(server.fd)) throw new Error(`node ${target.member} is unreachable`);
    // There is no other primary to try, and a busy one would only have to begin its handshakes again.
    if (isPrimaryTarget(target)) session.setDeadline(deadlineMs);
    if (session.hasServerTls) {
      yield* server.requestTls();
      yield* server.connectTls(target.name);
    }
  } catch (error) {
    reportFailedConnect(loop, target);
    throw error;
  }
  session.setDeadline(deadlineMs);
  return server;
}

/** Whether another attempt to move would fail in the same way. */
function isFinalFailure(error: Error, isFirstAttempt: boolean): boolean {
  if (error instanceof MoveRefusedError) return true;
  // Lost connections and timeouts are worth another attempt.
  if (!(error instanceof ServerError)) return false;
  if (error.code === INVALID_AUTHORIZATION) return !isFirstAttempt;
  return !TRANSIENT_SQLSTATES.includes(error.code);
}
