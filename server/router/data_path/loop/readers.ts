/**
 * Keeps read-only sessions on the standbys that new sessions would get. Eviction from an unfit standby is mandatory, so
 * a session that cannot move is terminated. Rebalancing is optional, so such a session stays.
 *
 * @module
 */
import { present } from "../../../../base/mod.ts";
import { bytesOfRawText, encodeRawMessage } from "../../../../pg/protocol/mod.ts";
import type { RoutingTarget } from "../route_table.ts";
import { unloggedBlocker } from "../scripts/database_facts.ts";
import type { RouterScript } from "../scripts/exchange.ts";
import { MoveBlocker } from "../scripts/move_blocker.ts";
import { terminateUnmovedSession } from "./holding.ts";
import { inspectIdleSession, knownBlocker, searchFor } from "./inspecting.ts";
import { resumeRelay } from "./relay.ts";
import { isFinalFailure, moveSession } from "./restoring.ts";
import type { Loop, Search, Session } from "../state/session.ts";

/** The delay before rebalancing, because a standby that has just returned may fail again. */
const SETTLED_MS = 1000;
/** For this long after the standbys change, readers are rebalanced over them. Later imbalances are left alone. */
const REBALANCE_WINDOW_MS = 60_000;
/** The time limits of a move. They are short, because the client waits meanwhile. */
const MOVE_TIMEOUT_MS = 1000;
const EVICTION_TIMEOUT_MS = 3000;
/** The pause before a session that could not move is tried again. */
const MOVE_RETRY_MS = 10_000;
const MAX_CONCURRENT_MOVES = 4;
/**
 * How long a search is cached. It outlasts two searches, so a failure is still known when the fallback has finished.
 */
const SEARCH_TTL_MS = 30_000;

/** Begins to evict and to rebalance a few readers. A planned stop or a survey has priority. */
export function balanceReaders(loop: Loop): void {
  if (loop.table.stop !== null || loop.round !== null) return;
  for (const [key, { startedMs }] of loop.searches) {
    if (loop.nowMs - startedMs > SEARCH_TTL_MS) loop.searches.delete(key);
  }

  const readers = [...loop.sessions].filter(({ portKind, target }) => portKind === "read_only" && target !== null);
  const leaving = readers.filter(mustLeave);
  let freeSlots = MAX_CONCURRENT_MOVES - readers.filter(({ stage }) => stage === "inspecting").length;
  const evict = (session: Session): boolean => {
    if (freeSlots <= 0 || !evictIfIdle(session)) return false;
    freeSlots -= 1;
    return true;
  };
  // A busy session is idle only for a moment, which a sweep would miss.
  loop.onTraffic = leaving.length > 0 ? evict : null;
  if (leaving.length > 0) loop.areAllEstablished = false;
  leaving.forEach(evict);
  if (loop.table.standbys.length > 0) rebalance(loop, readers, freeSlots);
}

function mustLeave({ loop, target, readable }: Session): boolean {
  return target !== null && readable?.login.isReplication === false && loop.isOverdue(target);
}

/** Begins to move a reader that must leave, if it is between transactions. Returns whether it did. */
function evictIfIdle(session: Session): boolean {
  const { loop } = session;
  if (!mustLeave(session) || !session.isIdle || session.retryMs > loop.nowMs) return false;
  const fitServer = loop.firstFitServer();
  if (!fitServer) return false;
  let search = searchFor(session);
  // The standby may be unfit because its agent is down. Another server has the same definitions.
  if (search?.result.kind === "failed") search = searchFor(session, fitServer.member);
  if (search) session.run("inspecting", moveReader(session, loop.chooseTarget(session) ?? fitServer, search));
  return search !== null;
}

/** Begins to move up to `freeSlots` readers that are on the primary, or on a standby with more than its share. */
function rebalance(loop: Loop, readers: readonly Session[], freeSlots: number): void {
  const { table: { standbys }, nowMs } = loop;
  const sinceMs = nowMs - loop.standbysSinceMs;
  const load = ({ member }: RoutingTarget): number => readers.filter(({ target }) => target?.member === member).length;
  const loads = new Map(standbys.map((standby) => [standby.member, load(standby)]));
  for (const session of readers) {
    if (!session.target) continue;
    const { member, epoch } = session.target;
    const minLoad = Math.min(...loads.values());
    const isOverloaded = sinceMs < REBALANCE_WINDOW_MS && (loads.get(member) ?? 0) > minLoad + 1;
    const isMisplaced = epoch > 0 || isOverloaded;
    if (!isMisplaced || session.retryMs > nowMs || knownBlocker(session)) continue;

    // Keep the sweeps frequent until this session has moved.
    loop.areAllEstablished = false;
    const target = standbys.find((standby) => loads.get(standby.member) === minLoad);
    if (!target || freeSlots <= 0 || sinceMs < SETTLED_MS || !session.isIdle) continue;
    const search = searchFor(session);
    if (!search) continue;
    freeSlots -= 1;
    loads.set(target.member, minLoad + 1);
    if (loads.has(member)) loads.set(member, (loads.get(member) ?? 0) - 1);
    session.run("inspecting", moveReader(session, target, search));
  }
}

/**
 * Moves a read-only session. It keeps its old connection until the new one is ready, so after a transient failure it
 * stays, and is tried again.
 */
function* moveReader(session: Session, target: RoutingTarget, search: Search): RouterScript<void> {
  const { loop } = session;
  const formerTarget = present(session.target, "an idle session's target");
  const former = present(session.server, "its server");
  const stayOrTerminate = (why: MoveBlocker | Error | null, forClient = ""): void => {
    session.retryMs = loop.nowMs + MOVE_RETRY_MS;
    if (why && mustLeave(session)) terminateUnmovedSession(session, why);
    else resumeRelay(session, former, forClient);
  };

  // An inspection has no result after new DDL or during a lock. A stuck standby may never release that lock, so a
  // session gets only one retry.
  const inconclusive = session.retryMs > 0 ? new MoveBlocker("unreadable") : null;
  const blocker = knownBlocker(session);
  if (blocker) return stayOrTerminate(blocker);

  const { result, forClient } = yield* inspectIdleSession(session, former, search, "move");
  if (!result || result instanceof MoveBlocker) return stayOrTerminate(result ?? inconclusive, forClient);
  const needsUnlogged = formerTarget.epoch > 0 && unloggedBlocker(result.facts, null, session.user) !== null;
  if (forClient !== "" || needsUnlogged) return stayOrTerminate(null, forClient);

  session.deadlineMs = loop.nowMs + (mustLeave(session) ? EVICTION_TIMEOUT_MS : MOVE_TIMEOUT_MS);
  session.formerServer = former;
  session.server = null;
  let failure: MoveBlocker | Error | null;
  try {
    failure = yield* moveSession(session, target, result);
  } catch (error) {
    if (!(error instanceof Error)) throw error;
    session.log("debug", "A reader could not move", { detail: error.message });
    failure = error;
  }

  // The session was closed meanwhile.
  if (session.formerServer === null) return;
  session.formerServer = null;
  if (failure === null) {
    session.retryMs = 0;
    // Terminate lets the old backend exit cleanly.
    former.send(bytesOfRawText(encodeRawMessage("X")));
    return loop.poller.remove(former);
  }

  session.disconnectServer();
  session.server = former;
  session.target = formerTarget;
  stayOrTerminate(failure instanceof MoveBlocker || isFinalFailure(failure) ? failure : null);
}
