/**
 * A loop's state machine for a planned stop, such as a switchover. It decides when the clients are held and when the
 * server may stop, and reports that to the main thread. holding.ts handles the individual sessions. Start with
 * {@linkcode advanceStop}.
 *
 * To hold a session is to pause it between two transactions. Before that, the router inspects it: it queries the
 * session's state, and records a verdict on whether it can move to another server.
 *
 * @module
 */
import type { InspectionRound, LoopStop } from "../state/loop_state.ts";
import type { Loop, Session } from "../state/session.ts";
import { inspectionBudgetMs } from "../stop_progress.ts";
import { beginRound, endRound, inspectOrHold, isAffected, releaseHold } from "./holding.ts";
import { isWorking, knownBlocker } from "./inspecting.ts";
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

/** How often sessions are checked during the hold. It is short, because it adds to the clients' downtime. */
const HOLDING_POLL_MS = 2;
/** Each check visits all sessions, so the interval grows by a millisecond for this many. */
const SESSIONS_PER_POLL_MS = 50;
/** How often they are checked during an inspection, while clients work. */
const INSPECTING_POLL_MS = 10;
/** With many sessions that interval grows, or the checks would take CPU time from the inspections. */
const SESSIONS_PER_INSPECTING_MS = 10;
/** While sessions are queued for inspection the loop cannot become quiet, so the checks only enforce time limits. */
const QUEUED_POLL_MS = 200;

/** The longest allowed interval between two calls of {@linkcode watchSessions}. */
export function watchIntervalMs({ round, moving, isHolding, sessions, needsFrequentRestores }: Loop): number {
  const pollMs = Math.min(
    Math.max(HOLDING_POLL_MS, Math.floor(sessions.size / SESSIONS_PER_POLL_MS)),
    INSPECTING_POLL_MS,
  );
  if (isHolding || needsFrequentRestores) return pollMs;
  if (round === null) return moving.size > 0 ? pollMs : Infinity;
  if (round.queued.size > 0) return QUEUED_POLL_MS;
  return Math.min(Math.max(INSPECTING_POLL_MS, Math.floor(sessions.size / SESSIONS_PER_INSPECTING_MS)), QUEUED_POLL_MS);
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

  // Each stop holds the sessions at most once, even if they were released before it ended.
  const hasHoldBegun = loop.isHolding || stop.stage === "over";
  if (!mayHold || hasHoldBegun) return;
  stop.stage = "holding";
  stop.holdMs = loop.nowMs;
  for (const session of [...loop.sessions]) inspectOrHold(session);
}

/** Advances the survey and the planned stop, and reports the progress to the main thread. */
export function watchSessions(loop: Loop): void {
  const { round, activeStop } = loop;
  if (round !== null) {
    const affected = [...loop.sessions].filter(isAffected);
    for (const session of affected) inspectOrHold(session);
    if (round.surveys.length > 0) advanceSurvey(loop, round, affected);
    if (activeStop) advanceStop(loop, activeStop, round, affected);
    else if (round.surveys.length === 0) endRound(loop);
  }

  // A loop that has nothing to hold reports `held`, so that no stop waits for it.
  const stage = loop.stop?.stage ?? "over";
  loop.main.reportProgress({ stop: loop.stop?.id ?? null, stage: stage === "over" ? "held" : stage });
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
function advanceStop(loop: Loop, stop: LoopStop, round: InspectionRound<Session>, affected: readonly Session[]): void {
  if (stop.stage === "holding") {
    if (!affected.some((session) => isAwaited(session, stop.holdMs))) stop.stage = "held";
  } else if (stop.preparedMs !== null && stop.stage !== "held") {
    stop.stage = isQuiet(loop, round, affected, stop.preparedMs) ? "quiet" : "waiting";
  }

  const heldMs = loop.nowMs - stop.holdMs;
  if (stop.stage === "held" && heldMs > loop.settings.holdTimeoutMs + MAX_HELD_MS) endStop(loop, stop);
}

function endStop(loop: Loop, stop: LoopStop): void {
  if (stop.stage === "over") return;
  stop.stage = "over";
  for (const session of loop.sessions) releaseHold(session);
}

/** Whether the hold that began at `holdMs` still waits for a session. */
export function isAwaited(session: Session, holdMs: number): boolean {
  const { stage, isLoggingIn, busySinceMs, isIdle, protocol } = session;
  const { nowMs, round, sessions, shared, settings } = session.loop;
  const { quietTimeoutMs, holdTimeoutMs } = settings;
  const heldMs = nowMs - holdMs;
  // After `hold_timeout` no client is waited for. Only the router's own inspections get extra time.
  if (heldMs >= holdTimeoutMs) {
    const extraMs = Math.min(inspectionBudgetMs(sessions.size * shared.loops()), MAX_LATE_INSPECTION_MS);
    // The reader of a held cursor is inspected after each FETCH, so that wait would always run to its end.
    return stage === "inspecting" && !round?.cursors.has(session) && heldMs < holdTimeoutMs + extraMs;
  }
  // A connecting session will choose another server. It already counts as logging in, so this check comes first.
  if (stage === "held" || stage === "connecting") return false;
  // Once its login has finished, the session can be held.
  if (isLoggingIn) return true;
  // A transaction that has outlasted the whole wait is not waited for again.
  if (isWorking(session)) return holdMs - busySinceMs < Math.max(quietTimeoutMs, SHORT_TRANSACTION_MS);
  // The router itself is using the session, for example to inspect it.
  if (stage !== "open") return true;
  // An idle session is about to be held. Replication and TLS passthrough sessions never are.
  return isIdle && !protocol?.login.isReplication;
}

/** Whether the hold may begin, as far as this loop is concerned. */
function isQuiet(
  loop: Loop,
  round: InspectionRound<Session>,
  affected: readonly Session[],
  preparedMs: number,
): boolean {
  const { nowMs, sessions, shared } = loop;
  const { quietTimeoutMs } = loop.settings;
  if (!loop.searches.isSearching && affected.every((session) => isReadyForHold(session, round))) return true;
  if (nowMs - preparedMs < quietTimeoutMs) return false;

  // After the timeout only the inspection queue is waited for, while it has time left and makes progress.
  const budgetMs = quietTimeoutMs + inspectionBudgetMs(sessions.size * shared.loops());
  const isBudgetSpent = nowMs - round.startMs >= budgetMs;
  const isQueueStalled = nowMs - round.progressMs >= MAX_QUEUE_STALL_MS;
  if (isBudgetSpent || isQueueStalled) return true;
  return affected.every((session) => isWorking(session) || isReadyForHold(session, round));
}

/** Whether a session would delay a hold neither by a long transaction nor by its first inspection. */
function isReadyForHold(session: Session, { verdicts }: InspectionRound<Session>): boolean {
  if (isWorking(session)) {
    // A session without a verdict may have a cursor WITH HOLD, which counts as a long transaction.
    return session.loop.nowMs - session.busySinceMs <= SHORT_TRANSACTION_MS && verdicts.has(session);
  }
  const isInspectable = session.isIdle || session.stage === "inspecting";
  return verdicts.has(session) || !isInspectable || knownBlocker(session) !== null;
}
