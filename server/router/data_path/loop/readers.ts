/**
 * Keeps read-only sessions on the standbys that new sessions would get. Eviction from an unfit standby is mandatory, so
 * a session that cannot move is terminated. Rebalancing is optional, so such a session stays.
 *
 * @module
 */
import { present } from "../../../../base/mod.ts";
import { bytesOfRawText, encodeRawMessage } from "../../../../pg/protocol/mod.ts";
import type { RoutingTarget } from "../route_table.ts";
import { unloggedObstacle } from "../scripts/database_facts.ts";
import { MoveObstacle, type RouterScript } from "../scripts/exchange.ts";
import { endUnmovedSession } from "./holding.ts";
import { inspectIdleSession, knownObstacle, searchFor } from "./inspecting.ts";
import { resumeRelay } from "./relay.ts";
import { isFinalFailure, moveSession } from "./restoring.ts";
import type { Loop, Search, Session } from "./state.ts";

/** A standby that has just come back may leave again. */
const SETTLED_MS = 1000;
/** For this long after the standbys change, readers are rebalanced over them. Later imbalances are left alone. */
const SPREAD_MS = 60_000;
/** The client waits meanwhile, so a server that is slow to answer or to replay gets no more time. */
const MOVE_TIMEOUT_MS = 1000;
const EVICTION_TIMEOUT_MS = 3000;
/** The pause before a session that could not move is tried again. */
const RETURN_RETRY_MS = 10_000;
const MAX_RETURNING = 4;
/** Longer than two searches can take, so that a failure is still known when the second has ended. */
const SEARCH_TTL_MS = 30_000;

/** Begins to evict and to rebalance a few readers. A planned stop or a survey has priority. */
export function placeReaders(loop: Loop): void {
  if (loop.table.stop !== null || loop.round !== null) return;
  loop.searches.forEach(({ askedMs }, key) => loop.nowMs - askedMs > SEARCH_TTL_MS && loop.searches.delete(key));
  const readers = [...loop.sessions].filter(({ portKind, target }) => portKind === "read_only" && target !== null);
  const leaving = readers.filter(mustLeave);
  let left = MAX_RETURNING - readers.filter(({ stage }) => stage === "inspecting").length;
  const evict = (session: Session): boolean => {
    if (left <= 0 || !evictIfIdle(session)) return false;
    left -= 1;
    return true;
  };
  // A busy session is idle only for a moment, which a sweep would miss.
  loop.onTraffic = leaving.length > 0 ? evict : null;
  loop.areAllEstablished &&= leaving.length === 0;
  leaving.forEach(evict);
  if (loop.table.standbys.length > 0) rebalance(loop, readers, left);
}

function mustLeave({ loop, target, readable }: Session): boolean {
  return target !== null && readable?.login.isReplication === false && loop.isOverdue(target);
}

/** Begins to move a reader that must leave, if it is between transactions. Returns whether it did. */
function evictIfIdle(session: Session): boolean {
  const { loop } = session;
  if (!mustLeave(session) || !session.isIdle || session.retryMs > loop.nowMs) return false;
  const fit = loop.firstFitServer();
  if (!fit) return false;
  let search = searchFor(session);
  // The standby may be unfit because its agent is down. Another server has the same definitions.
  if (typeof search?.facts === "string") search = searchFor(session, fit.member);
  if (search) session.run("inspecting", moveReader(session, loop.chooseTarget(session) ?? fit, search));
  return search !== null;
}

/** Begins to move up to `left` readers that are on the primary, or on a standby with more than its share. */
function rebalance(loop: Loop, readers: readonly Session[], left: number): void {
  const { table: { standbys }, nowMs } = loop;
  const sinceMs = nowMs - loop.standbysSinceMs;
  const load = ({ member }: RoutingTarget): number => readers.filter(({ target }) => target?.member === member).length;
  const loads = new Map(standbys.map((one) => [one.member, load(one)]));
  for (const session of readers) {
    if (!session.target) continue;
    const { member, epoch } = session.target;
    const least = Math.min(...loads.values());
    const isMisplaced = epoch > 0 ||
      sinceMs < SPREAD_MS && (loads.get(member) ?? 0) > least + 1;
    if (!isMisplaced || session.retryMs > nowMs || knownObstacle(session)) continue;
    loop.areAllEstablished = false;
    const target = standbys.find((one) => loads.get(one.member) === least);
    if (!target || left <= 0 || sinceMs < SETTLED_MS || !session.isIdle) continue;
    const search = searchFor(session);
    if (!search) continue;
    left -= 1;
    loads.set(target.member, least + 1);
    if (loads.has(member)) loads.set(member, (loads.get(member) ?? 0) - 1);
    session.run("inspecting", moveReader(session, target, search));
  }
}

/** A session keeps its connection until it has the new one. After a transient failure it stays, and is tried again. */
function* moveReader(session: Session, target: RoutingTarget, search: Search): RouterScript<void> {
  const { loop } = session;
  const formerTarget = present(session.target, "an idle session's target");
  const former = present(session.server, "its server");
  const stayOrEnd = (why: MoveObstacle | Error | null, forClient = ""): void => {
    session.retryMs = loop.nowMs + RETURN_RETRY_MS;
    if (why && mustLeave(session)) endUnmovedSession(session, why);
    else resumeRelay(session, former, forClient);
  };
  // An inspection finds nothing after new DDL or during a lock. But a standby that is stuck may never release that lock.
  const inconclusive = session.retryMs > 0 ? new MoveObstacle("unreadable") : null;
  const known = knownObstacle(session);
  if (known) return stayOrEnd(known);
  const { found, forClient } = yield* inspectIdleSession(session, former, search, false);
  if (!found || found instanceof MoveObstacle) return stayOrEnd(found ?? inconclusive, forClient);
  const needsUnlogged = formerTarget.epoch > 0 && unloggedObstacle(found.facts, null, session.user) !== null;
  if (forClient !== "" || needsUnlogged) return stayOrEnd(null, forClient);

  session.deadlineMs = loop.nowMs + (mustLeave(session) ? EVICTION_TIMEOUT_MS : MOVE_TIMEOUT_MS);
  session.formerServer = former;
  session.server = null;
  let failure: MoveObstacle | Error | null;
  try {
    failure = yield* moveSession(session, target, found);
  } catch (error) {
    if (!(error instanceof Error)) throw error;
    session.log("debug", "A reader could not move", { detail: error.message });
    failure = error;
  }
  if (session.formerServer === null) return;
  session.formerServer = null;
  if (failure === null) {
    session.retryMs = 0;
    former.send(bytesOfRawText(encodeRawMessage("X")));
    return loop.poller.remove(former);
  }
  session.disconnectServer();
  session.server = former;
  session.target = formerTarget;
  stayOrEnd(failure instanceof MoveObstacle || isFinalFailure(failure) ? failure : null);
}
