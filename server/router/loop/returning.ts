/**
 * Moves idle readers to the standby on which they belong. A session keeps its connection until it has the new one, so
 * one that can't move stays where it is.
 *
 * @module
 */
import { messageOf, present } from "../../../base/mod.ts";
import type { RoutingTarget } from "../routes/mod.ts";
import {
  MoveObstacle,
  type RouterScript,
  unloggedObstacle,
} from "../scripts/mod.ts";
import { inspectIdleSession, isSessionIdle, knownObstacle } from "./holding.ts";
import { resumeRelay } from "./relay.ts";
import { moveSession } from "./restoring.ts";
import { runSessionScript } from "./script_runner.ts";
import {
  disconnectServer,
  logRateLimited,
  type RouterLoop,
  type RouterSession,
} from "./state.ts";

/** A standby that has just come back may leave again. */
const SETTLED_MS = 1000;
/** For so long after a change of the standbys, readers are spread over them. Later, differences are the clients' own. */
const SPREAD_MS = 60_000;
/** The client waits meanwhile, so a standby that is slow to answer or to replay gets no more time. */
const MOVE_TIMEOUT_MS = 1000;
/** The pause before a session that could not move is tried again. */
const RETRY_MS = 10_000;
const MAX_RETURNING = 4;
const TERMINATE = new TextEncoder().encode("X\0\0\0\x04");

/** Begins to move some readers that are on the primary, on a drained member, or on a standby with more than its share. */
export function returnReaders(loop: RouterLoop): void {
  const { table: { standbys, drained, stop }, nowMs } = loop;
  const sinceMs = nowMs - loop.standbysSinceMs;
  if (standbys.length === 0 || stop !== null || loop.round !== null) return;
  const readers = [...loop.sessions].filter(({ portKind, target }) =>
    portKind === "read_only" && target !== null
  );
  const load = ({ member }: RoutingTarget): number =>
    readers.filter(({ target }) => target?.member === member).length;
  const loads = new Map(standbys.map((one) => [one.member, load(one)]));
  let left = MAX_RETURNING -
    readers.filter(({ stage }) => stage === "inspecting").length;
  for (const session of readers) {
    const { member, epoch } = present(session.target, "a reader's server");
    const least = Math.min(...loads.values());
    const isMisplaced = epoch > 0 || drained.includes(member) ||
      sinceMs < SPREAD_MS && (loads.get(member) ?? 0) > least + 1;
    if (
      !isMisplaced || session.retryMs > nowMs || knownObstacle(loop, session)
    ) continue;
    loop.isCalm = false;
    const target = standbys.find((one) => loads.get(one.member) === least);
    if (
      !target || left <= 0 || sinceMs < SETTLED_MS || !isSessionIdle(session)
    ) continue;
    left -= 1;
    loads.set(target.member, least + 1);
    if (loads.has(member)) loads.set(member, (loads.get(member) ?? 0) - 1);
    session.retryMs = nowMs + RETRY_MS;
    runSessionScript(
      loop,
      session,
      "inspecting",
      returnReader(loop, session, target),
    );
  }
}

function* returnReader(
  loop: RouterLoop,
  session: RouterSession,
  target: RoutingTarget,
): RouterScript<void> {
  const former = present(session.server, "an idle session's server");
  const formerTarget = session.target;
  const { found, forClient } = yield* inspectIdleSession(
    loop,
    session,
    new Map(),
  );
  const stays = found instanceof MoveObstacle || forClient !== "" ||
    unloggedObstacle(found.facts, null);
  if (stays) return resumeRelay(loop, session, former, forClient);
  session.formerServer = former;
  session.server = null;
  session.deadlineMs = loop.nowMs + MOVE_TIMEOUT_MS;
  let hasMoved: boolean;
  try {
    hasMoved = (yield* moveSession(loop, session, target, found)) === null;
  } catch (error) {
    hasMoved = false;
    logRateLimited(loop, "debug", "A reader stays on its server", {
      client: session.from,
      detail: messageOf(error),
    });
  }
  if (session.formerServer === null) return;
  session.formerServer = null;
  if (hasMoved) {
    session.retryMs = 0;
    loop.sockets.send(former.fd, TERMINATE, TERMINATE.length);
    return loop.poller.remove(former.fd);
  }
  disconnectServer(loop, session);
  session.server = former;
  session.target = formerTarget;
  resumeRelay(loop, session, former, "");
}
