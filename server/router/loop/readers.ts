/**
 * Keeps read-only sessions on the standbys that new sessions would get. Eviction from an unfit standby is mandatory, so
 * a session that cannot move is terminated. Rebalancing is optional, so such a session stays.
 *
 * @module
 */
import { messageOf, present } from "../../../base/mod.ts";
import { bytesOfRawText, encodeRawMessage } from "../../../pg/protocol/mod.ts";
import type { RoutingTarget } from "../route_table.ts";
import { unloggedObstacle } from "../scripts/database_facts.ts";
import { MoveObstacle, type RouterScript } from "../scripts/line.ts";
import { hold, parkSession } from "./holding.ts";
import { inspectIdleSession, knownObstacle, searchFor, snapshotOfSession } from "./inspecting.ts";
import { resumeRelay } from "./relay.ts";
import { moveSession } from "./restoring.ts";
import type { Loop, ReadableSession, Search, Session } from "./state.ts";

/** A standby that has just come back may leave again. */
const SETTLED_MS = 1000;
/** For this long after the standbys change, readers are rebalanced over them. Later imbalances are left alone. */
const SPREAD_MS = 60_000;
/** The client waits meanwhile, so a standby that is slow to answer or to replay gets no more time. */
const MOVE_TIMEOUT_MS = 1000;
/** The pause before a session that could not move is tried again. */
const RETURN_RETRY_MS = 10_000;
const MAX_RETURNING = 4;
/** Longer than a search's timeout, so that its failure is seen before it expires. */
const SEARCH_TTL_MS = 20_000;

/** Begins to evict and to rebalance a few readers. A planned stop or a survey has priority. */
export function placeReaders(loop: Loop): void {
  if (loop.table.stop !== null || loop.round !== null) return;
  loop.searches.forEach(({ askedMs }, key) => loop.nowMs - askedMs > SEARCH_TTL_MS && loop.searches.delete(key));
  const readers = [...loop.sessions].filter(({ portKind, target }) => portKind === "read_only" && target !== null);
  const leaving = readers.filter(mustLeave);
  // A busy session is idle only for a moment, which a sweep would miss.
  loop.onTraffic = leaving.length > 0 ? evictIfIdle : null;
  let left = MAX_RETURNING - readers.filter(({ stage }) => stage === "inspecting").length;
  for (const session of leaving) {
    loop.areAllEstablished = false;
    if (left > 0 && evictIfIdle(session)) left -= 1;
  }
  if (loop.table.standbys.length > 0) rebalance(loop, readers, left);
}

function mustLeave({ loop, target, readable }: Session): boolean {
  return target !== null && readable?.login.isReplication === false && loop.isOverdue(target);
}

/** Inspects or parks a reader that must leave, if it is between transactions. Returns whether it did. */
function evictIfIdle(session: Session): boolean {
  const { loop, readable } = session;
  if (!readable || !mustLeave(session) || !loop.hasFitServer() || !session.isIdle) return false;
  const isInspected = (knownObstacle(session) ?? snapshotOfSession(session)) !== null;
  if (isInspected) {
    hold(session, readable);
    parkSession(session);
    return true;
  }
  const search = searchFor(session);
  if (search) session.run("inspecting", inspectAndEvict(session, readable, search));
  return search !== null;
}

function* inspectAndEvict(session: Session, readable: ReadableSession, search: Search): RouterScript<void> {
  const server = present(session.server, "an idle session's server");
  const { found, forClient } = yield* inspectIdleSession(session, server, search, false);
  readable.inspected = found;
  resumeRelay(session, server, forClient);
  if (found) evictIfIdle(session);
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
    session.retryMs = nowMs + RETURN_RETRY_MS;
    session.run("inspecting", returnReader(session, target, search));
  }
}

/** A session keeps its connection until it has the new one, so one that can't move stays where it is. */
function* returnReader(session: Session, target: RoutingTarget, search: Search): RouterScript<void> {
  const { loop, target: formerTarget } = session;
  const former = present(session.server, "an idle session's server");
  const { found, forClient } = yield* inspectIdleSession(session, former, search, false);
  if (
    !found || found instanceof MoveObstacle || forClient !== "" || unloggedObstacle(found.facts, null, session.user)
  ) {
    return resumeRelay(session, former, forClient);
  }
  session.formerServer = former;
  session.server = null;
  session.deadlineMs = loop.nowMs + MOVE_TIMEOUT_MS;
  let hasMoved = false;
  try {
    hasMoved = (yield* moveSession(session, target, found)) === null;
  } catch (error) {
    session.log("debug", "A reader stays on its server", { detail: messageOf(error) });
  }
  if (session.formerServer === null) return;
  session.formerServer = null;
  if (hasMoved) {
    session.retryMs = 0;
    former.send(bytesOfRawText(encodeRawMessage("X")));
    return loop.poller.remove(former);
  }
  session.disconnectServer();
  session.server = former;
  session.target = formerTarget;
  resumeRelay(session, former);
}
