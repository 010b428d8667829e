import { median, quantile } from "../measure/figures.ts";

/** The allowed growth factor of resident memory after the warm-up. */
export const MEMORY_GROWTH = 1.1;
/** The allowed increase in open files. The number of client connections varies. */
export const OPEN_FILES_MORE = 16;
/** The allowed growth factor of the peak log size. A log grows until its next snapshot. */
export const LOG_GROWTH = 1.25;
/** The allowed growth factor of the p99 latency. Other load on the machine can affect it. */
export const P99_GROWTH = 2;

/** A sample of a node's resource usage. */
export interface NodeReading {
  readonly id: number;
  /** Whether the node has run without a restart. */
  readonly isOriginal: boolean;
  readonly residentBytes: number;
  readonly openFiles: number;
  /** The size of the log and the snapshots on disk. */
  readonly logBytes: number;
}

/** The measurements of one interval. */
export interface SoakSample {
  readonly endSeconds: number;
  readonly nodes: readonly NodeReading[];
  /** Each call's latency, from its scheduled time to its acknowledgement. */
  readonly latenciesMs: readonly number[];
}

/** One figure, after the warm-up and at the end. */
export interface SoakComparison {
  readonly what: "memory" | "open files" | "log size" | "p50" | "p99";
  /** The node's id, or null for a cluster-wide metric. */
  readonly node: number | null;
  readonly unit: "bytes" | "files" | "ms";
  readonly start: number;
  readonly end: number;
  /** The maximum for `end`, or null if the metric is only displayed. */
  readonly limit: number | null;
  readonly isFlat: boolean;
}

/** The durations of the warm-up and of the two compared windows. */
export interface Windows {
  readonly warmUpSeconds: number;
  readonly windowSeconds: number;
}

/**
 * Chooses a warm-up and windows of ten minutes each, or less for a short run. Memory rises and falls over several
 * minutes with snapshots and garbage collection, so a shorter window sees only a part of that cycle.
 *
 * @param totalSeconds The duration of the run.
 */
export function windowsOf(totalSeconds: number): Windows {
  const warmUpSeconds = Math.min(600, totalSeconds * 0.4);
  const windowSeconds = Math.min(600, (totalSeconds - warmUpSeconds) / 2);
  return { warmUpSeconds, windowSeconds };
}

/**
 * Compares the first window after the warm-up with the last window.
 *
 * @param slices The samples, in order.
 * @param windows The window durations.
 * @returns The comparisons. The memory limit applies only to nodes that were never restarted.
 */
export function assessSoak(slices: readonly SoakSample[], { warmUpSeconds, windowSeconds }: Windows): SoakComparison[] {
  const endSeconds = slices.at(-1)?.endSeconds ?? 0;
  const first = slices.filter((one) =>
    one.endSeconds > warmUpSeconds && one.endSeconds <= warmUpSeconds + windowSeconds
  );
  const last = slices.filter((one) => one.endSeconds > endSeconds - windowSeconds);
  const ids = new Set(slices.flatMap(({ nodes }) => nodes.map(({ id }) => id)));
  return [...[...ids].sort().flatMap((id) => rowsOfNode(id, first, last)), ...latencyRows(first, last)];
}

function rowsOfNode(node: number, first: readonly SoakSample[], last: readonly SoakSample[]): SoakComparison[] {
  const [before, after] = [first, last].map((slices) =>
    slices.flatMap(({ nodes }) => nodes.filter(({ id }) => id === node))
  );
  if (!before?.length || !after?.length) return [];
  const memory = [before, after].map((all) => median(all.map(({ residentBytes }) => residentBytes)));
  const files = [before, after].map((all) => median(all.map(({ openFiles }) => openFiles)));
  const log = [before, after].map((all) => quantile(all.map(({ logBytes }) => logBytes), 1));
  const isOriginal = after.every((one) => one.isOriginal);
  return [
    row("memory", node, "bytes", memory, (at) => isOriginal ? at * MEMORY_GROWTH : null),
    row("open files", node, "files", files, (at) => at + OPEN_FILES_MORE),
    row("log size", node, "bytes", log, (at) => at * LOG_GROWTH),
  ];
}

function latencyRows(first: readonly SoakSample[], last: readonly SoakSample[]): SoakComparison[] {
  const all = [first, last].map((slices) => slices.flatMap(({ latenciesMs }) => latenciesMs));
  const at = (share: number): number[] => all.map((values) => quantile(values, share));
  return [
    row("p50", null, "ms", at(0.5), () => null),
    row("p99", null, "ms", at(0.99), (start) => start * P99_GROWTH),
  ];
}

function row(
  what: SoakComparison["what"],
  node: number | null,
  unit: SoakComparison["unit"],
  [start = NaN, end = NaN]: readonly number[],
  limitOf: (start: number) => number | null,
): SoakComparison {
  const limit = limitOf(start);
  return { what, node, unit, start, end, limit, isFlat: limit === null || end <= limit };
}
