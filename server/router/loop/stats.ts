import type { RoutingTarget } from "../route_table.ts";
import { rawIntegerAt } from "../wire/framing.ts";
import {
  backendKeysOf,
  type RouterStats,
  type TargetCount,
} from "./messages.ts";
import { isHolding, type RouterLoop, type RouterSession } from "./state.ts";

/** Collects the statistics of a loop. */
export function collectLoopStats(loop: RouterLoop): RouterStats {
  const { counters, table, waiting, nowMs } = loop;
  const counts = new Map<
    string,
    { -readonly [K in keyof TargetCount]: TargetCount[K] }
  >();
  let opening = 0;
  let cancels = 0;
  for (const { stage, target, portKind } of loop.sessions) {
    if (stage === "cancelling") cancels += 1;
    else if (target === null && stage !== "waiting" && stage !== "parked") {
      opening += 1;
    }
    if (target === null) continue;
    const { member, epoch } = target;
    const key = `${portKind} ${member} ${epoch}`;
    const known = counts.get(key);
    if (known) known.count += 1;
    else counts.set(key, { door: portKind, member, epoch, count: 1 });
  }
  const waits = [...waiting].map(({ routingSinceMs }) =>
    nowMs - routingSinceMs
  );
  return {
    threads: loop.shared.clients(),
    isDrained: loop.isDrained,
    isTrusted: hasRouteLease(loop),
    epoch: table.epoch,
    why: hasRouteLease(loop)
      ? table.why
      : "This node has no contact with a majority of the cluster",
    sessions: [...counts.values()],
    opening,
    waiting: waiting.size,
    cancels,
    longestWaitMs: Math.max(0, ...waits),
    longestWaitEverMs: counters.longestWaitEverMs,
    accepted: counters.accepted,
    refused: { ...counters.refused },
    ended: { ...counters.ended },
    heldCancels: counters.heldCancels,
    droppedCancels: counters.droppedCancels,
    bytesFromClients: counters.bytes[0] ?? 0,
    bytesFromServers: counters.bytes[1] ?? 0,
    moved: counters.moved,
  };
}

/** Finds the clients of some backends. */
export function findClients(
  { sessions, sockets }: RouterLoop,
  backends: readonly string[],
): Record<string, string> {
  const wanted = new Set(backends);
  const clients: Record<string, string> = {};
  for (const { target, server, parser, readable, host } of sessions) {
    if (!target || !server) continue;
    const moved = readable?.backendKey;
    const pid = moved ? rawIntegerAt(moved, 0) : parser?.pid ?? 0;
    const [byPid, byPort] = backendKeysOf(
      target.member,
      pid,
      pid === 0 ? sockets.ownAddress(server.fd) : target,
    );
    const key = pid === 0 ? byPort : byPid;
    if (wanted.has(key)) clients[key] = host;
  }
  return clients;
}

/** Whether the routes were confirmed within the last election timeout. */
export function hasRouteLease(loop: RouterLoop): boolean {
  return loop.nowMs < loop.lease.untilMs;
}

/** Returns the primary while the route lease is valid. Requests a renewal when one is due. */
function trustedPrimary(
  loop: RouterLoop,
  target: RoutingTarget | null,
): RoutingTarget | null {
  if (!loop.isLeaseWanted && loop.nowMs >= loop.lease.renewMs) {
    loop.isLeaseWanted = true;
    loop.emit({ kind: "wanted" });
  }
  return hasRouteLease(loop) ? target : null;
}

/**
 * Chooses a session's server; null if there is none. The primary is chosen only under a valid lease, and a server that
 * is about to stop is not chosen.
 */
export function chooseTarget(
  loop: RouterLoop,
  { portKind, failed, readAfter }: RouterSession,
): RoutingTarget | null {
  const { table, stop } = loop;
  const isUsable = (
    target: RoutingTarget | null | undefined,
  ): target is RoutingTarget =>
    !!target && !failed.includes(target.member) &&
    !(isHolding(stop) && stop?.members.includes(target.member));
  if (portKind === "read_write") {
    const primary = trustedPrimary(loop, table.primary);
    return isUsable(primary) ? primary : null;
  }
  const { standbys } = table;
  for (let left = standbys.length; left > 0; left--) {
    const standby = standbys[loop.shared.nextRoundRobin(standbys.length)];
    if (isUsable(standby)) return standby;
  }
  const fallback = trustedPrimary(loop, table.fallback);
  if (isUsable(fallback)) return fallback;
  return readAfter === null && isUsable(table.lastResort)
    ? table.lastResort
    : null;
}
