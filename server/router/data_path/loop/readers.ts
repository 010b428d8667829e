/**
 * Keeps read-only sessions on the standbys that new sessions would get. Eviction from an ineligible standby is mandatory, so
 * a session that cannot move is terminated. Rebalancing is optional, so such a session stays.
 *
 * A reader is a session of the read-only port. A move needs a search: a cached scan of its database's catalog.
 *
 * @module
 */
import { present } from "../../../../base/mod.ts";
import { bytesOfRawText, encodeRawMessage } from "../../../../pg/protocol/mod.ts";
import type { Socket } from "../io/sockets.ts";
import { isPrimaryTarget, type RoutingTarget } from "../route_table.ts";
import { unloggedBlocker } from "../scripts/database_facts.ts";
import type { RouterScript } from "../scripts/exchange.ts";
import type { SessionSnapshot } from "../scripts/inspect_session.ts";
import { MoveBlocker } from "../scripts/move_blocker.ts";
import type { Search } from "../state/search_cache.ts";
import type { Loop, Session } from "../state/session.ts";
import { inspectIdleSession, knownBlocker, pollSearch } from "./inspecting.ts";
import { moveSession } from "./move_session.ts";
import { terminateUnmovedSession } from "./parking.ts";
import { resumeRelay } from "./relay.ts";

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
  loop.searches.removeStartedBefore(loop.nowMs - SEARCH_TTL_MS);

  const readers = [...loop.sessions].filter(({ portKind, target }) => portKind === "read_only" && target !== null);
  const leaving = readers.filter(mustLeave);
  // Evictions get the slots first. Through `onTraffic` they keep using this count until the next call.
  let freeSlots = MAX_CONCURRENT_MOVES - readers.filter(({ stage }) => stage === "inspecting").length;
  const evict = (session: Session): boolean => {
    if (freeSlots <= 0 || !evictIfIdle(session)) return false;
    freeSlots -= 1;
    return true;
  };
  // A busy session is idle only for a moment, which a sweep would miss.
  loop.onTraffic = leaving.length > 0 ? evict : null;
  if (leaving.length > 0) loop.needsFrequentSweeps = true;
  leaving.forEach(evict);
  if (loop.table.standbys.length > 0) rebalance(loop, readers, freeSlots);
}

/** Whether a reader must be evicted. Replication and TLS passthrough sessions are left alone. */
function mustLeave({ loop, target, protocol }: Session): boolean {
  return target !== null && protocol?.login.isReplication === false && loop.routes.mustEvictFrom(target);
}

/** Begins to move a reader that must leave, if it is between transactions. Returns whether it did. */
function evictIfIdle(session: Session): boolean {
  const { loop } = session;
  if (!mustLeave(session) || !session.isIdle || session.attempts.isBackingOff(loop.nowMs)) return false;
  const fitServer = loop.routes.firstFitServer();
  if (!fitServer) return false;
  let search = pollSearch(session);
  // The standby may be ineligible because its agent is down. Another server has the same definitions.
  if (search?.result.kind === "failed") search = pollSearch(session, fitServer.member);
  if (!search) return false;
  session.run("inspecting", moveReader(session, session.chooseTarget() ?? fitServer, search));
  return true;
}

/** Begins to move up to `freeSlots` readers that are on the primary, or on a standby with more than its share. */
function rebalance(loop: Loop, readers: readonly Session[], freeSlots: number): void {
  const { nowMs } = loop;
  const { standbys } = loop.table;
  const { standbysAgeMs } = loop.routes;
  const load = ({ member }: RoutingTarget): number => readers.filter(({ target }) => target?.member === member).length;
  const loads = new Map(standbys.map((standby) => [standby.member, load(standby)]));
  for (const session of readers) {
    if (!session.target) continue;
    const { member } = session.target;
    const minLoad = Math.min(...loads.values());
    const ownLoad = loads.get(member);
    // With a difference of one, a move would only reverse the imbalance.
    const exceedsShare = ownLoad !== undefined && ownLoad > minLoad + 1;
    const isOverloaded = standbysAgeMs < REBALANCE_WINDOW_MS && exceedsShare;
    const isMisplaced = isPrimaryTarget(session.target) || isOverloaded;
    if (!isMisplaced || session.attempts.isBackingOff(nowMs) || knownBlocker(session)) continue;

    // Keep the sweeps frequent until this session has moved.
    loop.needsFrequentSweeps = true;
    const target = standbys.find((standby) => loads.get(standby.member) === minLoad);
    const canMoveNow = freeSlots > 0 && standbysAgeMs >= SETTLED_MS && session.isIdle;
    if (!target || !canMoveNow) continue;
    const search = pollSearch(session);
    if (!search) continue;
    freeSlots -= 1;
    loads.set(target.member, minLoad + 1);
    const sourceLoad = loads.get(member);
    if (sourceLoad !== undefined) loads.set(member, sourceLoad - 1);
    session.run("inspecting", moveReader(session, target, search));
  }
}

/** Inspects a read-only session, and moves it if nothing prevents that. */
function* moveReader(session: Session, target: RoutingTarget, search: Search): RouterScript<void> {
  const server = present(session.server, "an idle session's server");
  const blocker = knownBlocker(session);
  if (blocker) return giveUpMove(session, server, blocker);

  const { result, forClient } = yield* inspectIdleSession(session, server, search, "move");
  if (result instanceof MoveBlocker) return giveUpMove(session, server, result, forClient);
  if (result === "retry") {
    // A stuck standby may never release the lock that the inspection needs, so a session gets only one retry.
    if (session.attempts.isRetry) return giveUpMove(session, server, new MoveBlocker("unreadable"), forClient);
    return postponeMove(session, server, forClient);
  }

  // A standby can't read unlogged relations.
  const needsPrimary = isPrimaryTarget(session.target) && unloggedBlocker(result.facts, null, session.user) !== null;
  // A move would lose what the server has sent for the client during the inspection.
  const hasUndeliveredMessages = forClient !== "";
  if (hasUndeliveredMessages || needsPrimary) return postponeMove(session, server, forClient);
  yield* switchServer(session, server, target, result);
}

/** Rebuilds a session on the target. It keeps its old connection until then, so that it survives a failure. */
function* switchServer(
  session: Session,
  former: Socket,
  target: RoutingTarget,
  snapshot: SessionSnapshot,
): RouterScript<void> {
  const timeoutMs = mustLeave(session) ? EVICTION_TIMEOUT_MS : MOVE_TIMEOUT_MS;
  session.setDeadline(session.loop.nowMs + timeoutMs);
  session.setServerAside();

  const outcome = yield* moveSession(session, target, snapshot, { isFirstAttempt: false });
  if (outcome.kind !== "moved" && outcome.why instanceof Error) {
    session.log("debug", "router_move_failed", "Could not move a read-only session", { reason: outcome.why.message });
  }
  if (session.stage === "closed") return;

  if (outcome.kind === "moved") {
    session.attempts.clearBackoff();
    // Terminate lets the old backend exit cleanly. If the send fails, the disconnect ends it too.
    former.send(bytesOfRawText(encodeRawMessage("X")));
    return session.disconnectFormerServer();
  }

  session.returnToFormerServer();
  if (outcome.kind === "refused") giveUpMove(session, former, outcome.why);
  else postponeMove(session, former);
}

/** Lets a session continue on its server until the next attempt. */
function postponeMove(session: Session, server: Socket, forClient = ""): void {
  session.attempts.backOffUntil(session.loop.nowMs + MOVE_RETRY_MS);
  resumeRelay(session, server, forClient);
}

/** Handles a session that can't move: it is terminated if it must leave, and otherwise stays. */
function giveUpMove(session: Session, server: Socket, why: MoveBlocker | Error, forClient = ""): void {
  if (mustLeave(session)) terminateUnmovedSession(session, why);
  else postponeMove(session, server, forClient);
}
