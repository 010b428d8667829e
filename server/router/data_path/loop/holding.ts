/**
 * Inspects idle sessions, for a survey or before a planned stop, and holds them during that stop.
 *
 * @module
 */
import { present } from "../../../../base/mod.ts";
import { filledFilesOf, unloggedObstacle } from "../scripts/database_facts.ts";
import { MoveObstacle, type RouterScript } from "../scripts/exchange.ts";
import { inspectIdleSession, knownObstacle, searchFor, snapshotOfSession } from "./inspecting.ts";
import { inspectionBudgetMs, MAX_SURVEY_MS, type StopProgress, sumCounts } from "./messages.ts";
import { resumeRelay } from "./relay.ts";
import { POLL_EVENT } from "../io/sockets.ts";
import type { InspectionRound, Loop, LoopStop, ReadableSession, Search, Session } from "./state.ts";

/** A moment is quiet if no transaction has been open for longer than this. */
const SHORT_TRANSACTION_MS = 100;
/** Active sessions are all inspected during the hold. On a busy server that may outlast `hold_timeout` by this much. */
const MAX_LATE_INSPECTION_MS = 3000;
/** If the stop has not ended this long after `hold_timeout`, the sessions are released. */
const MAX_HELD_MS = 10_000;
/** The queue of idle sessions is waited for as long as it moves. A database's search may take this long. */
const MAX_STANDSTILL_MS = 12_000;
/** How many sessions a loop inspects at a time. Resting ones leave room for those whose clients are active. */
const MAX_INSPECTING = { resting: 4, active: 8 };

/** A router has a crowd with so many sessions. One of them rests if its client has sent nothing for so long. */
const CROWD = { sessions: 50, restMs: 1000 };

/** How often sessions are checked while clients are held, and so wait for it. */
const HOLDING_POLL_MS = 2;
/** Each check visits all sessions, so with more than this many in a millisecond it is made less often. */
const SESSIONS_PER_POLL_MS = 50;
/** How often they are checked during an inspection, while clients work. */
const INSPECTING_POLL_MS = 10;
/** In a crowd that would take the processor from the inspections themselves. */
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
  const isSurvey = loop.stop === null || loop.stop.stage === "over";
  // Looking must not end a session, however slow its server is.
  session.deadlineMs = Infinity;
  const { found, forClient } = yield* inspectIdleSession(session, server, search, isSurvey);
  const isObstacle = found instanceof MoveObstacle;
  if (isObstacle || !isSurvey) readable.inspected = found;
  round.cursors.delete(session);
  if (isObstacle && found.reason === "cursor") round.cursors.set(session, found);
  else if (found) {
    round.progressMs = loop.nowMs;
    round.verdicts.set(
      session,
      isObstacle ? found : unloggedObstacle(found.facts, filledFilesOf(found.facts), session.user) ?? "movable",
    );
  }
  resumeRelay(session, server, forClient);
  loop.onTraffic?.(session);
}

/** Stops reading an idle session, in both directions. */
function hold(session: Session, readable: ReadableSession): void {
  const { client, server, target } = session;
  if (!server || !target) return;
  session.enter("held", Infinity);
  readable.move = { epoch: target.epoch, isWanted: false, failures: 0, failure: "" };
  client.watch(POLL_EVENT.readable);
  server.watch(POLL_EVENT.peerEnded);
}

/** Detaches a held or restoring session from its server. If the session can't move, it ends. */
export function parkSession(session: Session): void {
  const { loop, server, stage, readable } = session;
  const move = present(readable?.move, "a held session's move");
  if (stage === "held" && server) {
    const obstacle = knownObstacle(session);
    if (obstacle) return endUnmovedSession(session, obstacle);
  }
  // Each planned stop gives a session the whole wait, also one that was still being restored after the last.
  if (server && (stage === "held" || loop.isHolding)) session.routingSinceMs = loop.nowMs;
  if (stage === "held") session.retryMs = 0;
  session.disconnectServer();
  session.script = null;
  session.stage = "parked";
  session.deadlineMs = session.routingSinceMs + loop.waitTimeoutMs;
  session.client.watch(move.isWanted ? 0 : POLL_EVENT.readable);
  loop.moving.add(session);
  loop.areAllEstablished = false;
}

/** Terminates a session that must leave its server and cannot move, with the reason. */
export function endUnmovedSession(session: Session, why: MoveObstacle | Error): void {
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
  return loop.round = {
    startMs: loop.nowMs,
    progressMs: loop.nowMs,
    verdicts: new Map(),
    cursors: new Map(),
    inspecting: new Set(),
    surveys: [],
  };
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
  if (stage === "open" && !client.hasEnded && server?.pending === null) client.toggle(POLL_EVENT.readable, true);
}

/** Whether the planned stop or a survey affects a session. */
function isConcerned({ loop: { stop, round }, target, server }: Session): boolean {
  if (target === null || server?.hasEnded) return false;
  return stop !== null && stop.stage !== "over"
    ? stop.members.includes(target.member)
    : target.epoch > 0 && !!round?.surveys.length;
}

/**
 * Inspects or holds a session as soon as it is idle. Returns whether its client must not be read. A session with a held
 * cursor goes on like one in a transaction, and is inspected again after each request.
 */
function onTraffic(session: Session): boolean {
  const { loop: { round, isHolding }, readable, stage, hasLogin, isIdle } = session;
  if (!round || !readable || readable.login.isReplication || stage !== "open" || hasLogin || !isConcerned(session)) {
    return false;
  }
  // A session that was inspected before the hold needs no second inspection, unless its client sends more.
  if (!isHolding && round.verdicts.has(session)) return parkEarly(session, readable, round);
  const known = knownObstacle(session) ?? snapshotOfSession(session);
  const search = known ? null : searchFor(session);
  const awaitsClose = known === round.cursors.get(session);
  if (isIdle && search && mayInspect(session, round)) {
    round.inspecting.add(session);
    session.run("inspecting", inspect(session, readable, round, search));
    return true;
  }
  if (!isHolding) {
    if (known instanceof MoveObstacle && !awaitsClose) round.verdicts.set(session, known);
    return false;
  }
  if (isIdle && known && !awaitsClose) {
    hold(session, readable);
    return true;
  }
  // An idle session waits for its search. And a client that always has a request in flight would never be seen idle.
  const isPaused = isIdle
    ? !known
    : session.hasUnansweredRequest && readable.frontend.hasSentWholeRequests(readable.backend);
  if (isPaused) session.client.toggle(POLL_EVENT.readable, false);
  else resumeReading(session);
  return isPaused;
}

/**
 * A shutdown waits for each backend to exit, and clients wait for the shutdown. So in a crowd a resting session gives up
 * its backend before the hold. If its client wakes up, or the stop is called off, it gets a new one on the same server.
 * A standby may not stop at all, so its sessions keep theirs.
 */
function parkEarly(session: Session, readable: ReadableSession, { verdicts }: InspectionRound): boolean {
  const { loop: { stop, sessions, shared, nowMs }, isIdle, lastTrafficMs, target } = session;
  if (stop === null || stop.stage === "over" || sessions.size * shared.loops() < CROWD.sessions) return false;
  if (!isIdle || nowMs - lastTrafficMs < CROWD.restMs || verdicts.get(session) !== "movable") return false;
  if (!target?.epoch || !snapshotOfSession(session) || knownObstacle(session)) return false;
  hold(session, readable);
  parkSession(session);
  return true;
}

/**
 * An active client waits during a hold, so its session then has no queue. One that is inspected again and again, because
 * a table is locked, counts as active. So the resting ones have places of their own.
 */
export function mayInspect(session: Session, { startMs, inspecting }: InspectionRound): boolean {
  const isActive = ({ lastTrafficMs }: Session): boolean => lastTrafficMs > startMs - CROWD.restMs;
  if (isActive(session) && session.loop.isHolding) return true;
  let alike = 0;
  for (const one of inspecting) {
    if (one.stage !== "inspecting") inspecting.delete(one);
    else if (isActive(one) === isActive(session)) alike += 1;
  }
  return alike < (isActive(session) ? MAX_INSPECTING.active : MAX_INSPECTING.resting);
}

/** Whether a session has a transaction, a request or a held cursor whose end the router can detect. */
function isWorking(session: Session): boolean {
  const { stage, readable, hasLogin, isIdle, loop: { round } } = session;
  if (stage !== "open" || hasLogin || !readable || readable.login.isReplication) return false;
  return !isIdle || !!round?.cursors.has(session);
}

/** Whether the hold that began at `holdMs` still waits for a session. */
export function isAwaited(session: Session, holdMs: number): boolean {
  const { stage, hasLogin, busySinceMs, isIdle, readable } = session;
  const { nowMs, round, sessions, shared, settings: { quietTimeoutMs, holdTimeoutMs } } = session.loop;
  const heldMs = nowMs - holdMs;
  if (heldMs >= holdTimeoutMs) {
    const extraMs = Math.min(inspectionBudgetMs(sessions.size * shared.loops()), MAX_LATE_INSPECTION_MS);
    // The reader of a held cursor is inspected after each FETCH, so that wait would always run to its end.
    return stage === "inspecting" && !round?.cursors.has(session) && heldMs < holdTimeoutMs + extraMs;
  }
  if (stage === "held" || stage === "connecting") return false;
  if (hasLogin) return true;
  // A transaction that has outlasted the whole wait is not waited for again.
  if (isWorking(session)) return holdMs - busySinceMs < Math.max(quietTimeoutMs, SHORT_TRANSACTION_MS);
  return stage !== "open" || isIdle && !readable?.login.isReplication;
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
function advanceStop(
  loop: Loop,
  stop: LoopStop,
  { startMs, progressMs, verdicts }: InspectionRound,
  concerned: readonly Session[],
): void {
  const { nowMs, sessions, shared, settings: { quietTimeoutMs, holdTimeoutMs } } = loop;
  if (stop.stage === "holding") {
    if (!concerned.some((one) => isAwaited(one, stop.holdMs))) stop.stage = "held";
  } else if (stop.preparedMs !== null && stop.stage !== "held") {
    // A session without a verdict may have a held cursor, which counts as a long transaction.
    const isReady = (one: Session): boolean =>
      isWorking(one)
        ? nowMs - one.busySinceMs <= SHORT_TRANSACTION_MS && verdicts.has(one)
        : verdicts.has(one) || !one.isIdle && one.stage !== "inspecting" || !!knownObstacle(one);
    const isQueued = (one: Session): boolean => !isWorking(one) && !isReady(one);
    const hasQueue = nowMs - startMs < quietTimeoutMs + inspectionBudgetMs(sessions.size * shared.loops()) &&
      nowMs - progressMs < MAX_STANDSTILL_MS && concerned.some(isQueued);
    const isQuiet = nowMs - stop.preparedMs >= quietTimeoutMs && !hasQueue ||
      loop.searching === 0 && concerned.every(isReady);
    stop.stage = isQuiet ? "quiet" : "waiting";
  }
  if (stop.stage === "held" && nowMs - stop.holdMs > holdTimeoutMs + MAX_HELD_MS) endStop(loop, stop);
}

function advanceSurvey(
  { nowMs, settings }: Loop,
  { startMs, verdicts, cursors, surveys }: InspectionRound,
  concerned: readonly Session[],
): void {
  const verdictOf = (session: Session) =>
    verdicts.get(session) ??
      (isWorking(session)
        ? nowMs - Math.max(startMs, session.busySinceMs) >= settings.holdTimeoutMs &&
          (cursors.get(session) ?? new MoveObstacle("open_transaction"))
        : knownObstacle(session));
  if (nowMs - startMs < MAX_SURVEY_MS && !concerned.every(verdictOf)) return;
  const counts = concerned.filter(({ hasLogin, target }) => !hasLogin && target?.epoch).map((session) => {
    const verdict = verdictOf(session) || new MoveObstacle("unreadable", "no time was left");
    const { reason, text } = verdict === "movable" ? { reason: verdict, text: "" } : verdict;
    return { reason, text, count: 1 };
  });
  for (const answer of surveys.splice(0)) answer(sumCounts(counts, ({ text }) => text));
}

/** Advances the survey and the planned stop, and reports the progress to the main thread. */
export function watchSessions(loop: Loop): void {
  const { round, stop } = loop;
  if (round !== null) {
    const concerned = [...loop.sessions].filter(isConcerned);
    for (const session of concerned) onTraffic(session);
    if (round.surveys.length > 0) advanceSurvey(loop, round, concerned);
    if (stop && stop.stage !== "over") advanceStop(loop, stop, round, concerned);
    else if (round.surveys.length === 0) loop.round = loop.onTraffic = null;
  }
  const progress: StopProgress = {
    stop: stop?.id ?? null,
    stage: stop === null || stop.stage === "over" ? "held" : stop.stage,
  };
  const text = JSON.stringify(progress);
  if (text !== loop.toldProgress) loop.emit({ kind: "progress", progress });
  loop.toldProgress = text;
}
