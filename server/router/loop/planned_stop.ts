import type { RoutingTable } from "../route_table.ts";
import { MoveObstacle } from "../scripts/line.ts";
import { hasSentWholeRequests } from "../wire/frontend_parser.ts";
import {
  beginInspection,
  holdSession,
  isSessionIdle,
  knownObstacle,
  releaseSession,
  snapshotOfSession,
} from "./holding.ts";
import {
  mergeSessionAnswers,
  NO_SESSIONS,
  type SessionSurvey,
  type StopProgress,
} from "./messages.ts";
import { POLL_EVENT } from "./sockets.ts";
import {
  type InspectionRound,
  isHolding,
  type LoopStop,
  type RouterLoop,
  type RouterSession,
  setPollInterest,
} from "./state.ts";
import { hasUnansweredRequest } from "./termination.ts";

/** A moment is quiet if no transaction has been open for longer than this. */
const SHORT_TRANSACTION_MS = 100;
/** Anybody can begin a login, so none keeps the clients waiting for longer than this. */
const LOGIN_WAIT_MS = 500;
/** If the stop has not ended this long after all sessions were held, they go on. */
const MAX_HELD_MS = 10_000;
/** How many sessions a loop inspects at a time while clients work. */
const MAX_INSPECTING = 4;
/** A survey waits for a session's transaction as long as a hold would, and ends before its caller gives up. */
const MAX_SURVEY_MS = 3000;

/** How often sessions are looked at: while clients wait for that, and while they work. */
const WATCH_MS = { holding: 2, inspecting: 10 };

/** How long the loop may leave {@linkcode watchSessions} uncalled. */
export function watchIntervalMs(
  { round, moving, stop }: RouterLoop,
): number {
  if (moving.size > 0 || isHolding(stop)) return WATCH_MS.holding;
  return round === null ? Infinity : WATCH_MS.inspecting;
}

function beginRound(loop: RouterLoop): InspectionRound {
  loop.onTraffic = (session) => onTraffic(loop, session);
  if (loop.round) return loop.round;
  // Tables may have changed under prepared statements since the last round.
  for (const { stage, readable } of loop.sessions) {
    if (stage === "open" && readable) readable.inspected = null;
  }
  return loop.round = {
    startMs: loop.nowMs,
    verdicts: new Map(),
    databases: new Map(),
    surveys: [],
  };
}

/** Inspects the sessions on the primary, and then answers the query. */
export function beginSurvey(loop: RouterLoop, sequence: number): void {
  beginRound(loop).surveys.push(sequence);
}

/** Follows the planned stop of a new routing table. */
export function followPlannedStop(
  loop: RouterLoop,
  { stop: planned }: RoutingTable,
): void {
  if (loop.stop && loop.stop.id !== planned?.id) endStop(loop, loop.stop);
  if (planned === null) return;
  const { id, members, isPrepared, mayHold } = planned;
  if (loop.stop?.id !== id) {
    loop.stop = { id, members, stage: "waiting", preparedMs: null, holdMs: 0 };
    beginRound(loop);
  }
  const { stop } = loop;
  if (isPrepared) stop.preparedMs ??= loop.nowMs;
  if (!mayHold || stop.stage === "over" || isHolding(stop)) return;
  stop.stage = "holding";
  stop.holdMs = loop.nowMs;
  for (const session of [...loop.sessions]) onTraffic(loop, session);
}

function endStop(loop: RouterLoop, stop: LoopStop): void {
  if (stop.stage === "over") return;
  stop.stage = "over";
  for (const session of loop.sessions) {
    if (session.stage === "held") releaseSession(loop, session);
    else resumeReading(loop, session);
  }
}

function resumeReading(loop: RouterLoop, session: RouterSession): void {
  const { stage, client, server } = session;
  if (stage !== "open" || client.hasEnded || server?.pending !== null) return;
  setPollInterest(loop, client, client.interest | POLL_EVENT.readable);
}

/** Whether the planned stop or a survey is about a session. */
function isConcerned(
  { stop, round }: RouterLoop,
  { target }: RouterSession,
): boolean {
  if (target === null) return false;
  return stop !== null && stop.stage !== "over"
    ? stop.members.includes(target.member)
    : target.epoch > 0 && (round?.surveys.length ?? 0) > 0;
}

/** Inspects or holds a session as soon as it is idle. Returns whether its client must not be read. */
function onTraffic(loop: RouterLoop, session: RouterSession): boolean {
  const { round, stop } = loop;
  const { parser, readable, client } = session;
  if (!round || !parser || !readable || readable.login?.isReplication) {
    return false;
  }
  if (session.stage !== "open" || !isConcerned(loop, session)) return false;
  if (!isHolding(stop)) return inspectOnce(loop, session, round);
  if (isSessionIdle(session)) {
    const isKnown = knownObstacle(loop, session) ?? snapshotOfSession(session);
    if (isKnown) holdSession(loop, session);
    else beginInspection(loop, session, round);
    return true;
  }
  // A client that always has a request under way would never be seen idle.
  const isPaused = hasUnansweredRequest(session) &&
    hasSentWholeRequests(readable.frontend, parser);
  if (!isPaused) resumeReading(loop, session);
  else setPollInterest(loop, client, client.interest & ~POLL_EVENT.readable);
  return isPaused;
}

/** What is found before the hold need not be asked during it, unless the client goes on. */
function inspectOnce(
  loop: RouterLoop,
  session: RouterSession,
  round: InspectionRound,
): boolean {
  if (round.verdicts.has(session) || !isSessionIdle(session)) return false;
  const obstacle = knownObstacle(loop, session);
  if (obstacle !== null || snapshotOfSession(session) !== null) {
    round.verdicts.set(session, obstacle ?? "movable");
    return false;
  }
  for (const one of loop.inspecting) {
    if (one.stage !== "inspecting") loop.inspecting.delete(one);
  }
  if (loop.inspecting.size >= MAX_INSPECTING) return false;
  loop.inspecting.add(session);
  beginInspection(loop, session, round);
  return true;
}

/** Whether a session has work under way that the router can see the end of. */
function isBusy(session: RouterSession): boolean {
  const { stage, readable, hasLogin } = session;
  if (stage === "held" || stage === "connecting") return false;
  if (stage !== "open" || hasLogin) return true;
  return readable !== null && !readable.login?.isReplication &&
    !isSessionIdle(session);
}

function advanceStop(
  { nowMs, settings }: RouterLoop,
  stop: LoopStop,
  concerned: readonly RouterSession[],
  isInspected: boolean,
): void {
  const { quietTimeoutMs, holdTimeoutMs } = settings;
  const busy = concerned.filter(isBusy);
  if (stop.stage === "holding") {
    const heldMs = nowMs - stop.holdMs;
    // A transaction that has outlasted the whole wait is not waited for again.
    const isAwaited = (
      { stage, hasLogin, busySinceMs }: RouterSession,
    ): boolean =>
      hasLogin ? heldMs < LOGIN_WAIT_MS : stage !== "open" ||
        stop.holdMs - busySinceMs <
          Math.max(quietTimeoutMs, SHORT_TRANSACTION_MS);
    if (heldMs >= holdTimeoutMs || !busy.some(isAwaited)) stop.stage = "held";
  } else if (stop.preparedMs !== null && !isHolding(stop)) {
    const isLong = ({ stage, hasLogin, busySinceMs }: RouterSession): boolean =>
      stage === "open" && !hasLogin &&
      nowMs - busySinceMs > SHORT_TRANSACTION_MS;
    const isQuiet = nowMs - stop.preparedMs >= quietTimeoutMs ||
      isInspected && !busy.some(isLong);
    stop.stage = isQuiet ? "quiet" : "waiting";
  }
}

function surveyOf(
  loop: RouterLoop,
  { verdicts }: InspectionRound,
  sessions: readonly RouterSession[],
): SessionSurvey {
  return sessions.filter(({ hasLogin, target }) => !hasLogin && target?.epoch)
    .map((session) => {
      const isOpen = session.stage === "open" && isBusy(session);
      const verdict = verdicts.get(session) ?? knownObstacle(loop, session) ??
        new MoveObstacle(isOpen ? "open_transaction" : "unreadable");
      return verdict === "movable"
        ? { reason: verdict, text: "", count: 1 }
        : { ...verdict, count: 1 };
    });
}

function advanceSurvey(
  loop: RouterLoop,
  round: InspectionRound,
  concerned: readonly RouterSession[],
): void {
  const elapsedMs = loop.nowMs - round.startMs;
  const isAwaited = (session: RouterSession): boolean =>
    !round.verdicts.has(session) && !knownObstacle(loop, session) &&
    (elapsedMs < loop.settings.holdTimeoutMs || session.stage !== "open" ||
      isSessionIdle(session));
  if (elapsedMs < MAX_SURVEY_MS && concerned.some(isAwaited)) return;
  const result = mergeSessionAnswers([{
    ...NO_SESSIONS,
    survey: surveyOf(loop, round, concerned),
  }]);
  for (const sequence of round.surveys.splice(0)) {
    loop.emit({ kind: "result", sequence, result });
  }
}

/** Goes on with the survey and the planned stop, and tells the main thread how far that has come. */
export function watchSessions(loop: RouterLoop): void {
  const { round, stop } = loop;
  if (round !== null) {
    const concerned = [...loop.sessions].filter((one) =>
      isConcerned(loop, one)
    );
    for (const session of concerned) onTraffic(loop, session);
    if (round.surveys.length > 0) advanceSurvey(loop, round, concerned);
    if (stop && stop.stage !== "over") {
      const isInspected = concerned.every((one) =>
        round.verdicts.has(one) || !isSessionIdle(one)
      );
      advanceStop(loop, stop, concerned, isInspected);
      const limitMs = stop.holdMs + loop.settings.holdTimeoutMs + MAX_HELD_MS;
      if (stop.stage === "held" && loop.nowMs > limitMs) endStop(loop, stop);
    } else if (round.surveys.length === 0) {
      loop.round = loop.onTraffic = null;
      loop.inspecting.clear();
    }
  }
  reportProgress(loop);
}

function reportProgress(loop: RouterLoop): void {
  const { stop } = loop;
  const progress: StopProgress = {
    stop: stop?.id ?? null,
    stage: stop === null || stop.stage === "over" ? "held" : stop.stage,
  };
  if (JSON.stringify(progress) === JSON.stringify(loop.progress)) return;
  loop.progress = progress;
  loop.emit({ kind: "progress", progress });
}
