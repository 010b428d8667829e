/**
 * Inspects idle sessions, for a survey or before a planned stop, and holds them during that stop.
 *
 * @module
 */
import { present } from "../../../base/mod.ts";
import { encodeRawMessage, type RawText } from "../../../pg/protocol/mod.ts";
import { filledFilesOf, unloggedObstacle } from "../scripts/database_facts.ts";
import { inspectSession, type SessionSnapshot } from "../scripts/inspect_session.ts";
import { MoveObstacle, type RouterScript } from "../scripts/line.ts";
import { lowerAscii } from "../wire/hidden_state.ts";
import { type StopProgress, sumCounts } from "./messages.ts";
import { resumeRelay } from "./relay.ts";
import { POLL_EVENT, type Socket } from "./sockets.ts";
import type { InspectionRound, Loop, LoopStop, ReadableSession, Session } from "./state.ts";

/** A moment is quiet if no transaction has been open for longer than this. */
const SHORT_TRANSACTION_MS = 100;
/** Anybody can begin a login, so a login may delay a planned stop only this long. */
const LOGIN_WAIT_MS = 500;
/** If the stop has not ended this long after all sessions were held, they are released. */
const MAX_HELD_MS = 10_000;
/** How many sessions a loop inspects at a time while clients work. */
const MAX_INSPECTING = 4;
/** A survey waits for a session's transaction as long as a hold would, and ends before its caller gives up. */
const MAX_SURVEY_MS = 3000;

/** How often sessions are checked while clients are held, and so wait for it. */
const HOLDING_POLL_MS = 2;
/** How often they are checked during an inspection, while clients work. */
const INSPECTING_POLL_MS = 10;
const SEED_OPTION = /\bseed[=\0]/i;

/** Why a session can't move, as far as that is known without querying it; null if nothing is known. */
export function knownObstacle({ loop, readable }: Session): MoveObstacle | null {
  if (readable === null) return new MoveObstacle("encrypted");
  const { login, credential, frontend, inspected, startup } = readable;
  if (login === null || frontend.framing.isLost) return new MoveObstacle("unreadable");
  if (login.isReplication) return new MoveObstacle("replication");
  if (credential?.kind === "other") return new MoveObstacle("login");
  if (loop.isCancellingRole(login.user)) return new MoveObstacle("cancels_by_pid");
  if (frontend.unnamedStatement() === null) return new MoveObstacle("prepared_statement");
  const command = frontend.notes?.command ?? (SEED_OPTION.test(startup) ? "SET seed" : null);
  if (command) return new MoveObstacle("backend_state", command);
  return inspected instanceof MoveObstacle ? inspected : null;
}

/** The state of a session that was inspected and can move; else null. */
export function snapshotOfSession({ readable }: Session): SessionSnapshot | null {
  const inspected = readable?.inspected ?? null;
  return inspected instanceof MoveObstacle ? null : inspected;
}

/** Queries an idle session's state. Also returns the messages that the server has sent for the client meanwhile. */
export function* inspectIdleSession(
  session: Session,
  socket: Socket,
  databases: InspectionRound["databases"],
): RouterScript<{ found: SessionSnapshot | MoveObstacle; forClient: RawText }> {
  const { login, startup, carried, hasNewStyle, backend, frontend: { notes } } = present(
    session.readable,
    "an idle session's messages",
  );
  const server = session.lineTo(socket);
  // Sessions with the same key see the same database facts in the same encoding, so they can share them.
  const who = /pgraft/i.test(startup) ? startup : `${login?.user}\0${login?.database}`;
  const key = `${session.target?.member} ${backend.parameters.get("client_encoding")} ${who}`;
  const shared = databases.get(key) ?? { facts: null };
  databases.set(key, shared);
  // A custom setting from the startup packet may be changed later by a function, and is listed nowhere either.
  const ofStartup = lowerAscii(startup).match(/\w+(?:\.\w+)+(?=[=\0])/g) ?? [];
  const found = yield* inspectSession(server, {
    notes,
    names: [...session.loop.settings.sessionSettings, ...carried, ...ofStartup],
    hasNewStyle: hasNewStyle || notes?.hasHiddenStyle === true,
    shared,
  });
  const others = server.others.map(({ type, body }) => encodeRawMessage(type, body));
  return { found, forClient: others.join("") + server.unread };
}

/** Queries an idle session's state, and records the verdict in the round. Relaying resumes afterwards. */
function* inspect(
  session: Session,
  readable: ReadableSession,
  { verdicts, databases }: InspectionRound,
): RouterScript<void> {
  const server = present(session.server, "an idle session's server");
  const { found, forClient } = yield* inspectIdleSession(session, server, databases);
  readable.inspected = found;
  verdicts.set(
    session,
    found instanceof MoveObstacle ? found : unloggedObstacle(found.facts, filledFilesOf(found.facts)) ?? "movable",
  );
  resumeRelay(session, server, forClient);
  session.loop.onTraffic?.(session);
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
    session.routingSinceMs = loop.nowMs;
  }
  if (stage === "held") session.retryMs = 0;
  session.disconnectServer();
  session.script = null;
  session.stage = "parked";
  session.deadlineMs = session.routingSinceMs + loop.settings.waitTimeoutMs;
  session.client.watch(move.isWanted ? 0 : POLL_EVENT.readable);
  loop.moving.add(session);
  loop.isCalm = false;
}

/** Ends a session that can't outlive a planned stop, with the reason. */
export function endUnmovedSession(session: Session, why: MoveObstacle | Error): void {
  const message = why instanceof Error
    ? `this session could not go on with another: ${why.message}`
    : `a session that ${why.text} can't move to another`;
  session.terminate("not_moved", {
    code: "57P01",
    message: `pgraft: the server was stopped as planned, and ${message}`,
    hint: session.outcomeHint,
  });
}

/** The longest allowed interval between two calls of {@linkcode watchSessions}. */
export function watchIntervalMs({ round, moving, isHolding }: Loop): number {
  if (moving.size > 0 || isHolding) return HOLDING_POLL_MS;
  return round === null ? Infinity : INSPECTING_POLL_MS;
}

/** Returns the round that is in progress, or begins one. */
export function beginRound(loop: Loop): InspectionRound {
  if (loop.round) return loop.round;
  loop.onTraffic = onTraffic;
  // Tables may have changed under prepared statements since the last round.
  for (const { stage, readable } of loop.sessions) {
    if (stage === "open" && readable) readable.inspected = null;
  }
  return loop.round = {
    startMs: loop.nowMs,
    verdicts: new Map(),
    databases: new Map(),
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
function isConcerned({ loop: { stop, round }, target }: Session): boolean {
  if (target === null) return false;
  return stop !== null && stop.stage !== "over"
    ? stop.members.includes(target.member)
    : target.epoch > 0 && !!round?.surveys.length;
}

/** Inspects or holds a session as soon as it is idle. Returns whether its client must not be read. */
function onTraffic(session: Session): boolean {
  const { loop: { round, isHolding }, readable, stage } = session;
  if (!round || !readable || readable.login?.isReplication || stage !== "open" || !isConcerned(session)) return false;
  if (!isHolding) return inspectOnce(session, readable, round);
  if (session.isIdle) {
    if (knownObstacle(session) ?? snapshotOfSession(session)) hold(session, readable);
    else session.run("inspecting", inspect(session, readable, round));
    return true;
  }
  // A client that always has a request in flight would never be seen idle.
  const isPaused = session.hasUnansweredRequest && readable.frontend.hasSentWholeRequests(readable.backend);
  if (isPaused) session.client.toggle(POLL_EVENT.readable, false);
  else resumeReading(session);
  return isPaused;
}

/** A session inspected before the hold needs no second inspection during it, unless the client sends more. */
function inspectOnce(session: Session, readable: ReadableSession, round: InspectionRound): boolean {
  const { verdicts, inspecting } = round;
  if (verdicts.has(session) || !session.isIdle) return false;
  const obstacle = knownObstacle(session);
  if (obstacle ?? snapshotOfSession(session)) {
    verdicts.set(session, obstacle ?? "movable");
    return false;
  }
  for (const one of inspecting) {
    if (one.stage !== "inspecting") inspecting.delete(one);
  }
  if (inspecting.size >= MAX_INSPECTING) return false;
  inspecting.add(session);
  session.run("inspecting", inspect(session, readable, round));
  return true;
}

/** Whether a session has work in progress whose end the router can detect. */
function isBusy({ stage, readable, hasLogin, isIdle }: Session): boolean {
  if (stage === "held" || stage === "connecting") return false;
  if (stage !== "open" || hasLogin) return true;
  return readable !== null && !readable.login?.isReplication && !isIdle;
}

function advanceStop(loop: Loop, stop: LoopStop, { verdicts }: InspectionRound, concerned: readonly Session[]): void {
  const { nowMs, settings: { quietTimeoutMs, holdTimeoutMs } } = loop;
  const busy = concerned.filter(isBusy);
  const heldMs = nowMs - stop.holdMs;
  if (stop.stage === "holding") {
    // A transaction that has outlasted the whole wait is not waited for again.
    const isAwaited = ({ stage, hasLogin, busySinceMs }: Session): boolean =>
      hasLogin
        ? heldMs < LOGIN_WAIT_MS
        : stage !== "open" || stop.holdMs - busySinceMs < Math.max(quietTimeoutMs, SHORT_TRANSACTION_MS);
    if (heldMs >= holdTimeoutMs || !busy.some(isAwaited)) stop.stage = "held";
  } else if (stop.preparedMs !== null && stop.stage !== "held") {
    const isInspected = concerned.every((one) => verdicts.has(one) || !one.isIdle);
    const hasLong = busy.some(({ stage, hasLogin, busySinceMs }) =>
      stage === "open" && !hasLogin && nowMs - busySinceMs > SHORT_TRANSACTION_MS
    );
    const isQuiet = nowMs - stop.preparedMs >= quietTimeoutMs || isInspected && !hasLong;
    stop.stage = isQuiet ? "quiet" : "waiting";
  }
  if (stop.stage === "held" && heldMs > holdTimeoutMs + MAX_HELD_MS) endStop(loop, stop);
}

function advanceSurvey(
  { nowMs, settings }: Loop,
  { startMs, verdicts, surveys }: InspectionRound,
  concerned: readonly Session[],
): void {
  const elapsedMs = nowMs - startMs;
  const isAwaited = (session: Session): boolean =>
    !verdicts.has(session) && !knownObstacle(session) &&
    (elapsedMs < settings.holdTimeoutMs || session.stage !== "open" || session.isIdle);
  if (elapsedMs < MAX_SURVEY_MS && concerned.some(isAwaited)) return;
  const counts = concerned.filter(({ hasLogin, target }) => !hasLogin && target?.epoch).map((session) => {
    const isOpen = session.stage === "open" && isBusy(session);
    const verdict = verdicts.get(session) ?? knownObstacle(session) ??
      new MoveObstacle(isOpen ? "open_transaction" : "unreadable");
    return verdict === "movable" ? { reason: verdict, text: "", count: 1 } : { ...verdict, count: 1 };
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
