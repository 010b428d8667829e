/**
 * Holds sessions during a planned stop, so that they can move to the next server.
 *
 * The router first inspects each session while it is idle and clients still work. It then stops reading each client
 * between two transactions (`held`). When the server stops, the session is `parked`, and restoring.ts rebuilds it
 * elsewhere. If the stop is called off, it resumes in place. planned_stop.ts decides when the hold begins.
 *
 * A survey, the dry run of a switchover, uses the same inspection, and holds nothing.
 *
 * A round is one pass of inspections over the affected sessions. It gives each a verdict: either `movable`, or a
 * blocker, which is the reason why the session cannot move.
 *
 * @module
 */
import { present } from "../../../../base/mod.ts";
import { POLL_EVENT } from "../io/sockets.ts";
import { isPrimaryTarget } from "../route_table.ts";
import { filledFilesOf, unloggedBlocker } from "../scripts/database_facts.ts";
import type { RouterScript } from "../scripts/exchange.ts";
import type { InspectionResult } from "../scripts/inspect_session.ts";
import { MoveBlocker } from "../scripts/move_blocker.ts";
import type { InspectionRound } from "../state/loop_state.ts";
import type { ProtocolState } from "../state/protocol_state.ts";
import type { Search } from "../state/search_cache.ts";
import type { Loop, Session } from "../state/session.ts";
import { inspectIdleSession, knownBlocker, pollSearch, snapshotOfSession } from "./inspecting.ts";
import { parkSession } from "./parking.ts";
import { resumeRelay } from "./relay.ts";

/** How many sessions of each kind a loop inspects at a time. */
const MAX_INSPECTING = { inactive: 4, active: 8 };

/** From this many sessions on, a router parks the inactive ones before the hold. See {@linkcode parkEarly}. */
const PARK_EARLY_SESSIONS = 50;
/** A session is inactive if it has had no traffic for this long. */
const INACTIVE_MS = 1000;

/** Queries an idle session's state, and records the verdict in the round. Relaying resumes afterwards. */
function* inspect(
  session: Session,
  protocol: ProtocolState,
  round: InspectionRound<Session>,
  search: Search,
): RouterScript<void> {
  const { loop } = session;
  const server = present(session.server, "an idle session's server");
  const purpose = loop.activeStop ? "move" : "survey";
  // An inspection must not terminate a session, however slow its server is.
  session.setDeadline(Infinity);
  const { result, forClient } = yield* inspectIdleSession(session, server, search, purpose);

  if (result instanceof MoveBlocker) {
    protocol.inspected = result;
  } else if (purpose === "move") {
    // A survey's snapshot is incomplete, so it is not kept.
    protocol.inspected = result === "retry" ? null : result;
  }
  recordVerdict(session, round, result);

  resumeRelay(session, server, forClient);
  loop.onTraffic?.(session);
}

/** Records a final result. A session that needs a retry, or may still close its cursor, gets no verdict yet. */
function recordVerdict(session: Session, round: InspectionRound<Session>, result: InspectionResult): void {
  round.cursors.delete(session);
  if (result === "retry") return;
  if (result instanceof MoveBlocker && result.reason === "cursor") {
    round.cursors.set(session, result);
    return;
  }

  const blocker = result instanceof MoveBlocker
    ? result
    : unloggedBlocker(result.facts, filledFilesOf(result.facts), session.user);
  round.verdicts.set(session, blocker ?? "movable");
  round.progressMs = session.loop.nowMs;
}

/** Stops reading an idle session, in both directions. */
function hold(session: Session, protocol: ProtocolState): void {
  const { client, server, target } = session;
  if (!server || !target) return;
  session.enter("held", Infinity);
  protocol.beginMove(target.epoch);
  client.watch(POLL_EVENT.readable);
  server.watch(POLL_EVENT.peerEnded);
}

/** Returns the round that is in progress, or begins one. */
export function beginRound(loop: Loop): InspectionRound<Session> {
  if (loop.round) return loop.round;
  loop.onTraffic = inspectOrHold;
  // The database may have changed since the last round.
  loop.searches.clear();
  for (const { stage, protocol } of loop.sessions) {
    if (stage === "open" && protocol) protocol.inspected = null;
  }
  loop.round = {
    startMs: loop.nowMs,
    progressMs: loop.nowMs,
    verdicts: new Map(),
    cursors: new Map(),
    inspecting: new Set(),
    queued: new Set(),
    surveys: [],
  };
  return loop.round;
}

export function endRound(loop: Loop): void {
  loop.round = null;
  loop.onTraffic = null;
}

/** Lets a session continue on its current server, whether it is held or only its client was paused. */
export function releaseHold(session: Session): void {
  const { stage, protocol, server } = session;
  if (stage !== "held" || !protocol || !server) return resumeReading(session);
  protocol.cancelMove();
  resumeRelay(session, server);
}

/** Reads a paused client again, unless it has half-closed or the relay applies backpressure to it. */
function resumeReading({ stage, client, server }: Session): void {
  if (stage === "open" && !client.hasEnded && server?.pending === null) client.addInterest(POLL_EVENT.readable);
}

/** Whether the planned stop or a survey affects a session. */
export function isAffected({ loop, target, server, isSelfTest }: Session): boolean {
  const { activeStop, round } = loop;
  // Nothing waits for a self-test (R51).
  if (target === null || server?.hasEnded || isSelfTest) return false;
  if (activeStop) return activeStop.members.includes(target.member);
  return isPrimaryTarget(target) && round !== null && round.surveys.length > 0;
}

/**
 * Inspects or holds a session as soon as it is idle. Returns whether its client must not be read. A session with a
 * cursor WITH HOLD continues like one in a transaction, and is inspected again after each request.
 */
export function inspectOrHold(session: Session): boolean {
  const { protocol, stage, isLoggingIn, isIdle } = session;
  const { round, isHolding } = session.loop;
  // The router cannot query an encrypted session or a replication connection.
  if (!round || !protocol || protocol.login.isReplication) return false;
  if (stage !== "open" || isLoggingIn || !isAffected(session)) return false;

  // Before the hold, one verdict is enough. During it, a session whose client has sent more is inspected again.
  if (!isHolding && round.verdicts.has(session)) return parkEarly(session, protocol, round);

  // If nothing is known yet, inspect the session. That needs the finished search of its database's catalog.
  const result = knownBlocker(session) ?? snapshotOfSession(session);
  const search = result ? null : pollSearch(session);
  if (isIdle && search && mayInspect(session, round)) {
    round.queued.delete(session);
    round.inspecting.add(session);
    session.run("inspecting", inspect(session, protocol, round, search));
    return true;
  }
  if (isIdle && search && !isActive(session, round)) round.queued.add(session);

  // A cursor is no final blocker: the client may still close it.
  const isFinal = result !== null && result !== round.cursors.get(session);
  if (!isHolding) {
    if (isFinal && result instanceof MoveBlocker) round.verdicts.set(session, result);
    return false;
  }
  // Even a session that cannot move is held: it survives if the stop is called off.
  if (isIdle && isFinal) {
    hold(session, protocol);
    return true;
  }

  // Keep an idle session idle until its inspection can begin.
  const awaitsInspection = isIdle && result === null;
  // A client that always has a request in flight would never be seen idle, so let its pipeline drain.
  const mustDrain = !isIdle && session.hasUnansweredRequest && protocol.frontend.hasSentWholeRequests(protocol.backend);
  if (awaitsInspection || mustDrain) {
    session.client.removeInterest(POLL_EVENT.readable);
    return true;
  }
  // The client must be able to finish its transaction or close its cursor.
  resumeReading(session);
  return false;
}

/** Gives the free inspection slots to the queued sessions, without visiting the others. */
export function inspectQueued(round: InspectionRound<Session>): void {
  for (const session of round.queued) {
    if (!isActive(session, round) && !mayInspect(session, round)) return;
    round.queued.delete(session);
    inspectOrHold(session);
  }
}

function isActive({ lastTrafficMs }: Session, { startMs }: InspectionRound<Session>): boolean {
  return lastTrafficMs > startMs - INACTIVE_MS;
}

/**
 * Disconnects an inactive session from the primary before the hold, if there are many sessions. Returns whether it did.
 *
 * A shutdown waits for each backend to exit, and clients wait for the shutdown, so fewer backends mean less downtime.
 * If the client sends a request, or the stop is called off, the session gets a new backend on the same server. A
 * standby may not stop at all, so its sessions keep theirs.
 */
function parkEarly(session: Session, protocol: ProtocolState, { verdicts }: InspectionRound<Session>): boolean {
  const { isIdle, lastTrafficMs, target } = session;
  const { activeStop, sessions, shared, nowMs } = session.loop;
  if (!activeStop || !isPrimaryTarget(target)) return false;

  const hasManySessions = sessions.size * shared.loops() >= PARK_EARLY_SESSIONS;
  const isInactive = isIdle && nowMs - lastTrafficMs >= INACTIVE_MS;
  if (!hasManySessions || !isInactive || verdicts.get(session) !== "movable") return false;

  // The client may have sent more since the verdict.
  const isStillMovable = snapshotOfSession(session) !== null && knownBlocker(session) === null;
  if (!isStillMovable) return false;
  hold(session, protocol);
  parkSession(session);
  return true;
}

/**
 * Whether an inspection slot is free for a session. During a hold an active session needs none, because its client is
 * waiting. A session that is inspected repeatedly because of a locked table counts as active, so inactive sessions have
 * separate slots, and cannot be starved.
 */
export function mayInspect(session: Session, round: InspectionRound<Session>): boolean {
  const { inspecting } = round;
  if (isActive(session, round) && session.loop.isHolding) return true;
  let sameKind = 0;
  for (const other of inspecting) {
    // Finished inspections give up their slots here.
    if (other.stage !== "inspecting") inspecting.delete(other);
    else if (isActive(other, round) === isActive(session, round)) sameKind += 1;
  }
  return sameKind < (isActive(session, round) ? MAX_INSPECTING.active : MAX_INSPECTING.inactive);
}
