/**
 * Holds sessions during a planned stop, so that they can move to the next server.
 *
 * The router first inspects each session while it is idle and clients still work. It then stops reading each client
 * between two transactions (`held`). When the server stops, the session is `parked`, and restoring.ts rebuilds it
 * elsewhere. If the stop is called off, it resumes in place. Start with {@linkcode advanceStop}.
 *
 * A survey uses the same inspection, and holds nothing.
 *
 * @module
 */
import { present } from "../../../../base/mod.ts";
import { POLL_EVENT } from "../io/sockets.ts";
import { filledFilesOf, unloggedBlocker } from "../scripts/database_facts.ts";
import type { RouterScript } from "../scripts/exchange.ts";
import { MoveBlocker } from "../scripts/move_blocker.ts";
import { inspectionBudgetMs, type StopProgress } from "../stop_progress.ts";
import { inspectIdleSession, isWorking, knownBlocker, searchFor, snapshotOfSession } from "./inspecting.ts";
import type { ReadableSession } from "../state/readable_session.ts";
import { resumeRelay } from "./relay.ts";
import type { InspectionRound, Loop, LoopStop, Search, Session } from "../state/session.ts";
import { advanceSurvey } from "./survey.ts";

/** A moment is quiet if no transaction has been open for longer than this. */
const SHORT_TRANSACTION_MS = 100;
/** Active sessions are all inspected during the hold. On a busy server that may outlast `hold_timeout` by this much. */
const MAX_LATE_INSPECTION_MS = 3000;
/** If the stop has not ended this long after `hold_timeout`, the sessions are released. */
const MAX_HELD_MS = 10_000;
/**
 * How long the inspection queue may make no progress before the stop proceeds. A database search can take this long.
 */
const MAX_QUEUE_STALL_MS = 12_000;
/** How many sessions of each kind a loop inspects at a time. */
const MAX_INSPECTING = { inactive: 4, active: 8 };

/** From this many sessions on, a router parks the inactive ones before the hold. See {@linkcode parkEarly}. */
const PARK_EARLY_SESSIONS = 50;
/** A session is inactive if it has had no traffic for this long. */
const INACTIVE_MS = 1000;

/** How often sessions are checked while clients are held, and so wait for it. */
const HOLDING_POLL_MS = 2;
/** Each check visits all sessions, so the interval grows by a millisecond for this many. */
const SESSIONS_PER_POLL_MS = 50;
/** How often they are checked during an inspection, while clients work. */
const INSPECTING_POLL_MS = 10;
/** With many sessions that interval grows, or the checks would take CPU time from the inspections. */
const SESSIONS_PER_INSPECTING_MS = 10;

/** Queries an idle session's state, and records the verdict in the round. Relaying resumes afterwards. */
function* inspect(
  session: Session,
  readable: ReadableSession,
  round: InspectionRound,
  search: Search,
): RouterScript<void> {
  const { loop } = session;
  const server = present(session.server, "an idle session's server");
  const purpose = loop.stop === null || loop.stop.stage === "over" ? "survey" : "move";
  // An inspection must not terminate a session, however slow its server is.
  session.deadlineMs = Infinity;
  const { result, forClient } = yield* inspectIdleSession(session, server, search, purpose);

  // A survey's snapshot is incomplete, so no move may use it.
  const isBlocker = result instanceof MoveBlocker;
  if (isBlocker || purpose === "move") readable.inspected = result;

  round.cursors.delete(session);
  if (isBlocker && result.reason === "cursor") {
    round.cursors.set(session, result);
  } else if (result) {
    const blocker = isBlocker ? result : unloggedBlocker(result.facts, filledFilesOf(result.facts), session.user);
    round.verdicts.set(session, blocker ?? "movable");
    round.progressMs = loop.nowMs;
  }

  resumeRelay(session, server, forClient);
  loop.onTraffic?.(session);
}

/** Stops reading an idle session, in both directions. */
function hold(session: Session, readable: ReadableSession): void {
  const { client, server, target } = session;
  if (!server || !target) return;
  session.enter("held", Infinity);
  readable.move = { epoch: target.epoch, isClientWaiting: false, failures: 0, failure: "" };
  client.watch(POLL_EVENT.readable);
  server.watch(POLL_EVENT.peerEnded);
}

/** Detaches a held or restoring session from its server. If the session can't move, it ends. */
export function parkSession(session: Session): void {
  const { loop, server, stage, readable } = session;
  const move = present(readable?.move, "a held session's move");
  if (stage === "held" && server) {
    const blocker = knownBlocker(session);
    if (blocker) return terminateUnmovedSession(session, blocker);
  }
  // Each planned stop gives a session a full timeout, even if it was still being restored after the previous one.
  if (server && (stage === "held" || loop.isHolding)) session.routingSinceMs = loop.nowMs;
  if (stage === "held") session.retryMs = 0;
  session.disconnectServer();
  session.script = null;
  session.stage = "parked";
  session.deadlineMs = session.routingSinceMs + loop.waitTimeoutMs;
  session.client.watch(move.isClientWaiting ? 0 : POLL_EVENT.readable);
  loop.moving.add(session);
  loop.areAllEstablished = false;
}

/** Terminates a session that must leave its server and cannot move, with the reason. */
export function terminateUnmovedSession(session: Session, why: MoveBlocker | Error): void {
  const message = why instanceof Error
    ? `this session could not go on with another: ${why.message}`
    : `a session that ${why.text} can't move to another`;
  const cause = session.portKind === "read_only" ? "no longer accepts read-only sessions" : "was stopped as planned";
  session.terminate("not_moved", {
    code: "57P01",
    message: `pgraft: the server ${cause}, and ${message}`,
    hint: session.outcomeHint,
  });
}

/** The longest allowed interval between two calls of {@linkcode watchSessions}. */
export function watchIntervalMs({ round, moving, isHolding, sessions }: Loop): number {
  const pollMs = Math.min(
    Math.max(HOLDING_POLL_MS, Math.floor(sessions.size / SESSIONS_PER_POLL_MS)),
    INSPECTING_POLL_MS,
  );
  if (moving.size > 0 || isHolding) return pollMs;
  return round === null
    ? Infinity
    : Math.max(INSPECTING_POLL_MS, Math.floor(sessions.size / SESSIONS_PER_INSPECTING_MS));
}

/** Returns the round that is in progress, or begins one. */
export function beginRound(loop: Loop): InspectionRound {
  if (loop.round) return loop.round;
  loop.onTraffic = onTraffic;
  // The database may have changed since the last round.
  loop.searches.clear();
  for (const { stage, readable } of loop.sessions) {
    if (stage === "open" && readable) readable.inspected = null;
  }
  loop.round = {
    startMs: loop.nowMs,
    progressMs: loop.nowMs,
    verdicts: new Map(),
    cursors: new Map(),
    inspecting: new Set(),
    surveys: [],
  };
  return loop.round;
}

/** Follows the planned stop of a new routing table. */
export function followPlannedStop(loop: Loop): void {
  const planned = loop.table.stop;
  if (loop.stop && loop.stop.id !== planned?.id) endStop(loop, loop.stop);
  if (planned === null) return;
  const { id, members, isPrepared, mayHold } = planned;
  if (loop.stop?.id !== id) {
    loop.stop = { id, members, stage: "waiting", preparedMs: null, holdMs: 0 };
    beginRound(loop);
  }
  const { stop } = loop;
  if (isPrepared) stop.preparedMs ??= loop.nowMs;
  if (!mayHold || stop.stage === "over" || loop.isHolding) return;
  stop.stage = "holding";
  stop.holdMs = loop.nowMs;
  for (const session of [...loop.sessions]) onTraffic(session);
}

/** Releases held sessions, which continue on their current server. */
function endStop(loop: Loop, stop: LoopStop): void {
  if (stop.stage === "over") return;
  stop.stage = "over";
  for (const session of loop.sessions) {
    const { stage, readable, server } = session;
    if (stage === "held" && readable && server) {
      readable.move = null;
      resumeRelay(session, server);
    } else resumeReading(session);
  }
}

function resumeReading({ stage, client, server }: Session): void {
  if (stage === "open" && !client.hasEnded && server?.pending === null) client.addInterest(POLL_EVENT.readable);
}

/** Whether the planned stop or a survey affects a session. */
function isAffected({ loop: { stop, round }, target, server }: Session): boolean {
  if (target === null || server?.hasEnded) return false;
  return stop !== null && stop.stage !== "over"
    ? stop.members.includes(target.member)
    : target.epoch > 0 && !!round?.surveys.length;
}

/**
 * Inspects or holds a session as soon as it is idle. Returns whether its client must not be read. A session with a
 * cursor WITH HOLD continues like one in a transaction, and is inspected again after each request.
 */
function onTraffic(session: Session): boolean {
  const { loop: { round, isHolding }, readable, stage, holdsLoginSlot, isIdle } = session;
  if (!round || !readable || readable.login.isReplication) return false;
  if (stage !== "open" || holdsLoginSlot || !isAffected(session)) return false;

  // Before the hold, one verdict is enough. During it, a session whose client has sent more is inspected again.
  if (!isHolding && round.verdicts.has(session)) return parkEarly(session, readable, round);

  const result = knownBlocker(session) ?? snapshotOfSession(session);
  const search = result ? null : searchFor(session);
  if (isIdle && search && mayInspect(session, round)) {
    round.inspecting.add(session);
    session.run("inspecting", inspect(session, readable, round, search));
    return true;
  }

  // A cursor is no final blocker: the client may still close it.
  const isFinal = result !== null && result !== round.cursors.get(session);
  if (!isHolding) {
    if (isFinal && result instanceof MoveBlocker) round.verdicts.set(session, result);
    return false;
  }
  if (isIdle && isFinal) {
    hold(session, readable);
    return true;
  }

  const awaitsInspection = isIdle && result === null;
  // A client that always has a request in flight would never be seen idle, so let its pipeline drain.
  const mustDrain = !isIdle && session.hasUnansweredRequest && readable.frontend.hasSentWholeRequests(readable.backend);
  if (awaitsInspection || mustDrain) {
    session.client.removeInterest(POLL_EVENT.readable);
    return true;
  }
  resumeReading(session);
  return false;
}

/**
 * Disconnects an inactive session from the primary before the hold, if there are many sessions. Returns whether it did.
 *
 * A shutdown waits for each backend to exit, and clients wait for the shutdown, so fewer backends mean less downtime.
 * If the client sends a request, or the stop is called off, the session gets a new backend on the same server. A
 * standby may not stop at all, so its sessions keep theirs.
 */
function parkEarly(session: Session, readable: ReadableSession, { verdicts }: InspectionRound): boolean {
  const { loop: { stop, sessions, shared, nowMs }, isIdle, lastTrafficMs, target } = session;
  if (stop === null || stop.stage === "over" || sessions.size * shared.loops() < PARK_EARLY_SESSIONS) return false;
  if (!isIdle || nowMs - lastTrafficMs < INACTIVE_MS || verdicts.get(session) !== "movable") return false;
  if (!target?.epoch || !snapshotOfSession(session) || knownBlocker(session)) return false;
  hold(session, readable);
  parkSession(session);
  return true;
}

/**
 * Whether an inspection slot is free for a session. During a hold an active session needs none, because its client is
 * waiting. A session that is inspected repeatedly because of a locked table counts as active, so inactive sessions have
 * separate slots, and cannot be starved.
 */
export function mayInspect(session: Session, { startMs, inspecting }: InspectionRound): boolean {
  const isActive = ({ lastTrafficMs }: Session): boolean => lastTrafficMs > startMs - INACTIVE_MS;
  if (isActive(session) && session.loop.isHolding) return true;
  let sameKind = 0;
  for (const other of inspecting) {
    if (other.stage !== "inspecting") inspecting.delete(other);
    else if (isActive(other) === isActive(session)) sameKind += 1;
  }
  return sameKind < (isActive(session) ? MAX_INSPECTING.active : MAX_INSPECTING.inactive);
}

/** Whether the hold that began at `holdMs` still waits for a session. */
export function isAwaited(session: Session, holdMs: number): boolean {
  const { stage, holdsLoginSlot, busySinceMs, isIdle, readable } = session;
  const { nowMs, round, sessions, shared, settings: { quietTimeoutMs, holdTimeoutMs } } = session.loop;
  const heldMs = nowMs - holdMs;
  if (heldMs >= holdTimeoutMs) {
    const extraMs = Math.min(inspectionBudgetMs(sessions.size * shared.loops()), MAX_LATE_INSPECTION_MS);
    // The reader of a held cursor is inspected after each FETCH, so that wait would always run to its end.
    return stage === "inspecting" && !round?.cursors.has(session) && heldMs < holdTimeoutMs + extraMs;
  }
  if (stage === "held" || stage === "connecting") return false;
  if (holdsLoginSlot) return true;
  // A transaction that has outlasted the whole wait is not waited for again.
  if (isWorking(session)) return holdMs - busySinceMs < Math.max(quietTimeoutMs, SHORT_TRANSACTION_MS);
  return stage !== "open" || (isIdle && !readable?.login.isReplication);
}

/**
 * Advances this loop's stage in a planned stop: `waiting` ⇄ `quiet` → `holding` → `held` → `over`. The aim is to hold
 * clients at a moment when that is short, and when few of them are in a transaction.
 *
 * - Once the stop is prepared, the loop is `quiet` while the idle and working sessions have been inspected and no
 *   transaction is long. A long one takes it back to `waiting`. After `quiet_timeout` it is `quiet` in any case, unless
 *   idle sessions still wait for their turn: clients would have to wait for those inspections during the hold.
 * - The routing table begins `holding`; see {@linkcode followPlannedStop}. Each session is then held as soon as it is
 *   idle.
 * - The loop is `held` when no session is left that is worth waiting for. The server may then stop, which ends the
 *   sessions that are not held.
 * - If the stop is not over `MAX_HELD_MS` after `hold_timeout`, the sessions are released.
 */
function advanceStop(loop: Loop, stop: LoopStop, round: InspectionRound, affected: readonly Session[]): void {
  if (stop.stage === "holding") {
    if (!affected.some((session) => isAwaited(session, stop.holdMs))) stop.stage = "held";
  } else if (stop.preparedMs !== null && stop.stage !== "held") {
    stop.stage = isQuiet(loop, round, affected, stop.preparedMs) ? "quiet" : "waiting";
  }

  const heldMs = loop.nowMs - stop.holdMs;
  if (stop.stage === "held" && heldMs > loop.settings.holdTimeoutMs + MAX_HELD_MS) endStop(loop, stop);
}

/** Whether the hold may begin, as far as this loop is concerned. */
function isQuiet(loop: Loop, round: InspectionRound, affected: readonly Session[], preparedMs: number): boolean {
  const { nowMs, sessions, shared, settings: { quietTimeoutMs } } = loop;
  if (loop.pendingSearches === 0 && affected.every((session) => isReadyForHold(session, round))) return true;
  if (nowMs - preparedMs < quietTimeoutMs) return false;

  // After the timeout only the inspection queue is waited for, while it has time left and makes progress.
  const budgetMs = quietTimeoutMs + inspectionBudgetMs(sessions.size * shared.loops());
  if (nowMs - round.startMs >= budgetMs || nowMs - round.progressMs >= MAX_QUEUE_STALL_MS) return true;
  return affected.every((session) => isWorking(session) || isReadyForHold(session, round));
}

function isReadyForHold(session: Session, { verdicts }: InspectionRound): boolean {
  if (isWorking(session)) {
    // A session without a verdict may have a cursor WITH HOLD, which counts as a long transaction.
    return session.loop.nowMs - session.busySinceMs <= SHORT_TRANSACTION_MS && verdicts.has(session);
  }
  const isInspectable = session.isIdle || session.stage === "inspecting";
  return verdicts.has(session) || !isInspectable || knownBlocker(session) !== null;
}

/** Advances the survey and the planned stop, and reports the progress to the main thread. */
export function watchSessions(loop: Loop): void {
  const { round, stop } = loop;
  if (round !== null) {
    const affected = [...loop.sessions].filter(isAffected);
    for (const session of affected) onTraffic(session);
    if (round.surveys.length > 0) advanceSurvey(loop, round, affected);
    if (stop && stop.stage !== "over") advanceStop(loop, stop, round, affected);
    else if (round.surveys.length === 0) {
      loop.round = null;
      loop.onTraffic = null;
    }
  }

  const progress: StopProgress = {
    stop: stop?.id ?? null,
    stage: stop === null || stop.stage === "over" ? "held" : stop.stage,
  };
  const text = JSON.stringify(progress);
  if (text !== loop.reportedProgress) loop.emit({ kind: "progress", progress });
  loop.reportedProgress = text;
}
