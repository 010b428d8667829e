/**
 * Restores parked sessions on another server: logs in again, and rebuilds the settings and prepared statements. The
 * client's next request stays unread in its socket until then, so it never runs twice. A session that would not be
 * equivalent is terminated (R36 in docs/internals/rules.md).
 *
 * A parked session has lost its server in a planned stop, and its client is still connected. `move.epoch` is the epoch
 * of its former primary, and is 0 if it was on a standby.
 *
 * @module
 */
import { present } from "../../../../base/mod.ts";
import type { RoutingTarget } from "../route_table.ts";
import { unloggedBlocker } from "../scripts/database_facts.ts";
import type { RouterScript } from "../scripts/exchange.ts";
import type { Loop, Session } from "../state/session.ts";
import { knownBlocker, snapshotOfSession } from "./inspecting.ts";
import { moveSession } from "./move_session.ts";
import { parkSession, terminateUnmovedSession } from "./parking.ts";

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

/** How long a session waits to learn what its former primary had in its unlogged relations. */
const UNLOGGED_WAIT_MS = 2000;

/** The files that had content when a session's primary stopped: none if they are kept, null if that is unknown. */
function lostUnloggedFiles({ loop, protocol }: Session): readonly string[] | null {
  const { table } = loop;
  const epoch = protocol?.move?.epoch ?? 0;
  if (epoch === 0 || table.keptUnlogged.includes(epoch)) return [];
  return table.unlogged.find((report) => report.epoch === epoch)?.filled ?? null;
}

/** Whether the session could use an unlogged relation, and the old primary may yet report that it was empty. */
function awaitsUnloggedReport(session: Session): boolean {
  const facts = snapshotOfSession(session)?.facts;
  if (!facts || session.loop.routes.primaryAgeMs >= UNLOGGED_WAIT_MS) return false;
  return lostUnloggedFiles(session) === null && unloggedBlocker(facts, null, session.user) !== null;
}

/** Begins to restore parked sessions, first those whose clients wait. */
export function restoreParkedSessions(loop: Loop): void {
  const moving = [...loop.moving];
  const parked = moving.filter(({ stage, attempts }) => stage === "parked" && !attempts.isBackingOff(loop.nowMs));
  parked.sort((a, b) => Number(isClientWaiting(b)) - Number(isClientWaiting(a)));
  let restoring = moving.filter(({ stage }) => stage === "restoring").length;
  let awaitingStop = 0;

  for (const session of parked) {
    const target = session.chooseTarget();
    if (target === null) {
      // No server is left, so the next pass may try those that have failed again.
      session.attempts.clearFailures();
      continue;
    }
    if (awaitsUnloggedReport(session)) continue;

    const limit = concurrencyLimit(session, target);
    if (limit === 0) awaitingStop += 1;
    if (restoring < limit) {
      restoring += 1;
      session.run("restoring", restore(session, target));
    } else if ((session.protocol?.move?.failures ?? 0) <= TOLERATED_FAILURES) {
      // It waits only for its turn, which does not count towards its timeout.
      session.restartWait();
    }
  }
  loop.needsFrequentRestores = awaitingStop < moving.length;
}

function isClientWaiting({ protocol }: Session): boolean {
  return protocol?.move?.isClientWaiting === true;
}

/**
 * The limit of concurrent restores that applies to a session. An idle one does not return to a server that will stop.
 */
function concurrencyLimit(session: Session, target: RoutingTarget): number {
  if (isClientWaiting(session)) return MAX_RESTORING;
  const willStop = session.loop.activeStop?.members.includes(target.member);
  return willStop ? 0 : MAX_RESTORING_IDLE;
}

/** Makes one attempt. Afterwards the session is open, terminated, or parked for a retry. */
function* restore(session: Session, target: RoutingTarget): RouterScript<void> {
  const { loop, protocol } = session;
  const move = present(protocol?.move, "a parked session's move");
  const snapshot = present(snapshotOfSession(session), "its state");

  // The new primary has the old epoch's WAL only up to the fork. If the session has seen more, its client must lose
  // the connection, which is its only sign that it should check its work.
  const forkLsn = loop.table.forks[move.epoch];
  const wasOnPrimary = move.epoch > 0;
  const mayHaveLostCommits = forkLsn === undefined || snapshot.lsn > forkLsn;
  if (wasOnPrimary && mayHaveLostCommits) {
    return terminateUnmovedSession(session, new Error("the new primary may be missing some of this session's commits"));
  }
  const blocker = knownBlocker(session) ?? unloggedBlocker(snapshot.facts, lostUnloggedFiles(session), session.user);
  if (blocker) return terminateUnmovedSession(session, blocker);

  const outcome = yield* moveSession(session, target, snapshot, { isFirstAttempt: move.failures === 0 });
  if (outcome.kind === "moved") return;
  if (outcome.kind === "refused") return terminateUnmovedSession(session, outcome.why);

  move.failures += 1;
  move.lastError = outcome.why.message;
  session.attempts.recordFailure(target);
  session.attempts.backOffUntil(loop.nowMs + RETRY_MS);
  parkSession(session);
}
