import type { CopyProgress } from "../policy/mod.ts";

/** An earlier estimate would mostly measure the start. */
const ESTIMATE_AFTER_MS = 3000;
/** How long a backup target may be slower than the WAL grows. Within these bounds, as long as it has been faster. */
const PATIENCE = { minMs: 30_000, maxMs: 900_000 };

/** A transfer's latest progress, and the first sample, from which its rate is measured. */
export interface Progress {
  readonly first: { readonly leftBytes: number; readonly atMs: number };
  readonly report: CopyProgress;
}

export type ProgressSample = Omit<CopyProgress, "leftMs">;

/** Adds a sample. The total may grow, so the time left follows from how fast the remainder shrinks. */
export function nextProgress(last: Progress | null, sample: ProgressSample, nowMs: number): Progress {
  const leftBytes = Math.max(0, sample.totalBytes - sample.doneBytes);
  const first = last?.first ?? { leftBytes, atMs: nowMs };
  const gainedBytes = first.leftBytes - leftBytes;
  const elapsedMs = nowMs - first.atMs;
  const isKnown = gainedBytes > 0 && elapsedMs >= ESTIMATE_AFTER_MS;
  const leftMs = isKnown ? Math.round(elapsedMs * leftBytes / gainedBytes) : null;
  return { first, report: { ...sample, leftMs } };
}

/** What a backup target has given in a span of time, and the WAL that the primary has written meanwhile. */
export interface PaceSample {
  readonly fetchedBytes: number;
  readonly writtenBytes: number;
  readonly ms: number;
}

/** The archive is behind while it delivers nothing, and until it has made up for the WAL written meanwhile. */
export interface Pace {
  readonly owedBytes: number;
  readonly aheadMs: number;
  readonly behindMs: number;
}

export const INITIAL_PACE: Pace = { owedBytes: 0, aheadMs: 0, behindMs: 0 };

export function nextPace(pace: Pace, { fetchedBytes, writtenBytes, ms }: PaceSample): Pace {
  const owedBytes = Math.max(0, pace.owedBytes + writtenBytes - fetchedBytes);
  return fetchedBytes > 0 && owedBytes === 0
    ? { owedBytes, aheadMs: pace.aheadMs + ms, behindMs: 0 }
    : { ...pace, owedBytes, behindMs: pace.behindMs + ms };
}

/** Whether a standby would never catch up from the archive (R41). */
export function isTooSlow({ aheadMs, behindMs }: Pace): boolean {
  return behindMs >= Math.min(Math.max(PATIENCE.minMs, aheadMs), PATIENCE.maxMs);
}
