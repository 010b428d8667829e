import { rawIntegerAt } from "../wire/mod.ts";
import {
  backendKeysOf,
  type RouterStats,
  type TargetCount,
} from "./messages.ts";
import type { RouterLoop } from "./state.ts";
import { hasRouteLease } from "./targets.ts";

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
