/**
 * Restores parked sessions on another server: logs in again, and rebuilds the settings and prepared statements. The
 * client's next request stays unread in its socket until then, so it never runs twice. A session that would not be
 * equivalent is terminated (R36 in docs/internals/rules.md).
 *
 * @module
 */
import { messageOf, present } from "../../../../base/mod.ts";
import { AUTHENTICATION_CODE, encodeRawMessage } from "../../../../pg/protocol/mod.ts";
import type { Socket } from "../io/sockets.ts";
import type { RoutingTarget } from "../route_table.ts";
import { unloggedBlocker } from "../scripts/database_facts.ts";
import { type RouterScript, ServerError } from "../scripts/exchange.ts";
import {
  awaitReplay,
  rebuildSession,
  requireSpareConnections,
  type SessionSnapshot,
} from "../scripts/inspect_session.ts";
import { logInAgain } from "../scripts/log_in.ts";
import { type MoveBlocker, MoveRefusedError } from "../scripts/move_blocker.ts";
import { splitParameter } from "../wire/backend_parser.ts";
import { lowerAscii } from "../wire/sql_patterns.ts";
import { cancelKeyOf } from "../wire/startup.ts";
import { checkClientHba, openServer, READ_ONLY_SETTING, startupPacketFor } from "./connecting.ts";
import { parkSession, terminateUnmovedSession } from "./holding.ts";
import { knownBlocker, snapshotOfSession } from "./inspecting.ts";
import { resumeRelay } from "./relay.ts";
import type { Loop, Session } from "../state/session.ts";

/** How many sessions a loop restores at a time. */
const MAX_RESTORING = 32;
/** The limit for sessions whose clients do not wait. It leaves the CPU to the others. */
const MAX_RESTORING_IDLE = 2;
const RETRY_MS = 50;
/**
 * Up to this many failures, queueing does not count towards a session's timeout. On a busy machine a connect may time
 * out, or the next switchover may come.
 */
const TOLERATED_FAILURES = 3;
/** Transient errors: the server is starting, stopping or has no free connection, or a table is locked. */
const TRANSIENT_SQLSTATES: readonly string[] = ["57P01", "57P02", "57P03", "53300", "55P03"];
/** This error is retried once: a server that has just opened may not have loaded its pg_hba rules yet. */
const INVALID_AUTHORIZATION = "28000";

/** How long a session waits to learn what its former primary had in its unlogged relations. */
const UNLOGGED_WAIT_MS = 2000;

/** The files that had content when a session's primary stopped: none if they are kept, null if that is unknown. */
function lostUnloggedFiles({ loop: { table }, readable }: Session): readonly string[] | null {
  const epoch = readable?.move?.epoch ?? 0;
  if (epoch === 0 || table.keptUnlogged.includes(epoch)) return [];
  return table.unlogged.find((report) => report.epoch === epoch)?.filled ?? null;
}

function awaitsUnloggedReport(session: Session): boolean {
  const { nowMs, primarySinceMs } = session.loop;
  const facts = snapshotOfSession(session)?.facts;
  if (!facts || nowMs - primarySinceMs >= UNLOGGED_WAIT_MS) return false;
  return lostUnloggedFiles(session) === null && unloggedBlocker(facts, null, session.user) !== null;
}

/** Begins to restore parked sessions, first those whose clients wait. */
export function restoreParkedSessions(loop: Loop): void {
  const moving = [...loop.moving];
  const parked = moving.filter(({ stage, retryMs }) => stage === "parked" && retryMs <= loop.nowMs);
  parked.sort((a, b) => Number(isClientWaiting(b)) - Number(isClientWaiting(a)));
  let restoring = moving.filter(({ stage }) => stage === "restoring").length;

  for (const session of parked) {
    const target = loop.chooseTarget(session);
    if (target === null) {
      // Let the next attempt try all servers again.
      session.failedMembers = [];
      continue;
    }
    if (awaitsUnloggedReport(session)) continue;

    if (restoring < concurrencyLimit(session, target)) {
      restoring += 1;
      session.run("restoring", restore(session, target));
    } else if ((session.readable?.move?.failures ?? 0) <= TOLERATED_FAILURES) {
      // It waits only for its turn, which does not count towards its timeout.
      session.routingSinceMs = loop.nowMs;
      session.enter("parked", loop.waitTimeoutMs);
    }
  }
}

function isClientWaiting({ readable }: Session): boolean {
  return readable?.move?.isClientWaiting === true;
}

/**
 * A session is restored only while fewer than this many are. An idle one does not return to a server that will stop.
 */
function concurrencyLimit(session: Session, target: RoutingTarget): number {
  if (isClientWaiting(session)) return MAX_RESTORING;
  const { stop } = session.loop;
  const willStop = stop !== null && stop.stage !== "over" && stop.members.includes(target.member);
  return willStop ? 0 : MAX_RESTORING_IDLE;
}

/** Makes one attempt. Afterwards the session is open, terminated, or parked for a retry. */
function* restore(session: Session, target: RoutingTarget): RouterScript<void> {
  const { loop, readable } = session;
  const move = present(readable?.move, "a parked session's move");
  const snapshot = present(snapshotOfSession(session), "its state");
  try {
    // A lost connection tells a client to check its work. If this session moved, its client would get no such sign
    // (R36).
    if (move.epoch > 0 && snapshot.lsn > (loop.table.forks[move.epoch] ?? -1)) {
      throw new MoveRefusedError("the new primary may lack some of its commits");
    }
    const blocker = knownBlocker(session) ??
      unloggedBlocker(snapshot.facts, lostUnloggedFiles(session), session.user) ??
      (yield* moveSession(session, target, snapshot));
    if (blocker) terminateUnmovedSession(session, blocker);
  } catch (error) {
    const failure = messageOf(error);
    if (isFinalFailure(error, { isFirstAttempt: move.failures === 0 })) {
      return terminateUnmovedSession(session, new Error(failure));
    }
    move.failures += 1;
    move.failure = failure;
    session.failedMembers = [...session.failedMembers, target.member];
    session.retryMs = loop.nowMs + RETRY_MS;
    parkSession(session);
  }
}

/** Whether another attempt to move would fail in the same way. */
export function isFinalFailure(error: unknown, { isFirstAttempt = false } = {}): boolean {
  if (!(error instanceof ServerError)) return error instanceof MoveRefusedError;
  return error.code === INVALID_AUTHORIZATION ? !isFirstAttempt : !TRANSIENT_SQLSTATES.includes(error.code);
}

function* connectTo(session: Session, target: RoutingTarget): RouterScript<Socket> {
  const { loop, deadlineMs } = session;
  const server = openServer(session, target);
  session.deadlineMs = loop.nowMs + loop.settings.connectTimeoutMs;
  if (server) yield* server.until("writable");
  if (!server || !loop.libc.isConnected(server.fd)) throw new Error(`node ${target.member} can't be reached`);
  // There is no other primary to try, and a busy one would only have to begin its handshakes again.
  if (target.epoch > 0) session.deadlineMs = deadlineMs;
  if (session.hasTls) {
    yield* server.requestTls();
    yield* server.handshake(target.name);
  }
  session.deadlineMs = deadlineMs;
  return server;
}

/**
 * Logs in at a target and rebuilds the session there. The session continues if it is equivalent; otherwise this says
 * why not.
 */
export function* moveSession(
  session: Session,
  target: RoutingTarget,
  snapshot: SessionSnapshot,
): RouterScript<MoveBlocker | null> {
  const { loop, portKind } = session;
  const readable = present(session.readable, "a moving session's messages");
  const { credential, backend } = readable;
  const socket = yield* connectTo(session, target);
  const verdict = checkClientHba(session);
  if (verdict.kind === "refused") throw new MoveRefusedError(verdict.why);
  if (credential?.kind === "none" && !verdict.allowsMethod(AUTHENTICATION_CODE.ok)) {
    throw new MoveRefusedError("pg_hba.conf now asks for a password");
  }

  const server = session.connectionTo(socket);
  const keyData = yield* logInAgain(
    server,
    startupPacketFor(session, readable),
    credential ?? { kind: "other" },
    (proof) => session.findVerifier(proof),
  );
  // The session must not see an older state than it has seen.
  if (target.epoch === 0) yield* awaitReplay(server, snapshot.lsn);
  else if (session.formerServer) yield* requireSpareConnections(server);
  const blocker = yield* rebuildSession(
    server,
    snapshot,
    portKind === "read_only" ? READ_ONLY_SETTING : null,
  );
  if (blocker) return blocker;

  // The client must learn of each reported parameter that differs on this server.
  const parameters = new Map(
    server.asyncMessages.filter(({ type }) => type === "S").map(({ body }) => splitParameter(body)),
  );
  for (const [name, value] of parameters) {
    if (backend.parameters.get(name) === value) continue;
    backend.parameters.set(name, value);
    readable.pendingParameterStatus += encodeRawMessage("S", `${name}\0${value}\0`);
  }

  readable.movedKey = cancelKeyOf(keyData);
  readable.carriedSettings = snapshot.settings.explicit.map(({ name }) => lowerAscii(name)).filter((name) =>
    name.includes(".")
  );
  readable.move = null;
  readable.inspected = null;
  backend.suspects = [];
  session.failedMembers = [];
  loop.moving.delete(session);
  loop.counters.moved += 1;
  resumeRelay(session, socket, server.unread);
  return null;
}
