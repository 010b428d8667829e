import {
  CLIENT_REFUSAL_REASONS,
  type RouterStats,
  SESSION_END_REASONS,
  type StopProgress,
  type TargetCount,
} from "./loop/mod.ts";

const STAGES = ["waiting", "quiet", "holding", "held"] as const;

/**
 * Merges the statistics of all loops.
 *
 * @param parts The statistics of each loop, the listening loop first.
 * @returns The router's statistics.
 */
export function mergeStats(parts: readonly RouterStats[]): RouterStats {
  const [first] = parts;
  if (first === undefined) {
    throw new Error("There are no router statistics to merge");
  }
  const sum = (of: (part: RouterStats) => number): number =>
    parts.reduce((total, part) => total + of(part), 0);
  const most = (of: (part: RouterStats) => number): number =>
    Math.max(...parts.map(of));
  const sums = <K extends string>(
    keys: readonly K[],
    of: (part: RouterStats) => Readonly<Record<K, number>>,
  ): Record<K, number> =>
    Object.fromEntries(
      keys.map((key) => [key, sum((part) => of(part)[key])]),
    ) as Record<K, number>;
  return {
    ...first,
    isTrusted: parts.every(({ isTrusted }) => isTrusted),
    sessions: mergeSessions(parts.flatMap(({ sessions }) => sessions)),
    opening: sum(({ opening }) => opening),
    waiting: sum(({ waiting }) => waiting),
    cancels: sum(({ cancels }) => cancels),
    longestWaitMs: most(({ longestWaitMs }) => longestWaitMs),
    longestWaitEverMs: most(({ longestWaitEverMs }) => longestWaitEverMs),
    accepted: sum(({ accepted }) => accepted),
    refused: sums(CLIENT_REFUSAL_REASONS, ({ refused }) => refused),
    ended: sums(SESSION_END_REASONS, ({ ended }) => ended),
    heldCancels: sum(({ heldCancels }) => heldCancels),
    droppedCancels: sum(({ droppedCancels }) => droppedCancels),
    bytesFromClients: sum(({ bytesFromClients }) => bytesFromClients),
    bytesFromServers: sum(({ bytesFromServers }) => bytesFromServers),
    moved: sum(({ moved }) => moved),
  };
}

/** Merges the progress of loops or routers before a stop. Together they are as far as the slowest, but hold as soon as one does. */
export function mergeProgress(parts: readonly StopProgress[]): StopProgress {
  const stop = parts[0]?.stop ?? null;
  const stages = parts.map((one) => one.stop === stop ? one.stage : "waiting");
  const slowest = STAGES.find((stage) => stages.includes(stage)) ?? "waiting";
  const isHolding = stages.includes("holding") || stages.includes("held");
  return {
    stop,
    stage: isHolding && slowest !== "held" ? "holding" : slowest,
  };
}

function mergeSessions(counts: readonly TargetCount[]): TargetCount[] {
  const merged = new Map<string, TargetCount>();
  for (const one of counts) {
    const key = `${one.door} ${one.member} ${one.epoch}`;
    const count = (merged.get(key)?.count ?? 0) + one.count;
    merged.set(key, { ...one, count });
  }
  return [...merged.values()];
}
