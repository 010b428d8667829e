/**
 * Estimates the remaining time of a clone, or of fetching WAL from the archive.
 *
 * @module
 */
import type { TransferProgress } from "../../policy/mod.ts";

/** The delay before the first estimate. An earlier estimate would mostly measure the start. */
const ESTIMATE_AFTER_MS = 3000;

/** A transfer's latest progress, and the first sample, from which its rate is measured. */
export interface ProgressSamples {
  readonly first: { readonly leftBytes: number; readonly atMs: number };
  readonly report: TransferProgress;
}

/** The bytes transferred and expected at one moment. */
export type ProgressSample = Omit<TransferProgress, "leftMs">;

/** Adds a sample. The total may grow, so the time left follows from how fast the remainder shrinks. */
export function nextProgress(last: ProgressSamples | null, sample: ProgressSample, nowMs: number): ProgressSamples {
  const leftBytes = Math.max(0, sample.totalBytes - sample.doneBytes);
  const first = last?.first ?? { leftBytes, atMs: nowMs };
  const gainedBytes = first.leftBytes - leftBytes;
  const elapsedMs = nowMs - first.atMs;
  const isKnown = gainedBytes > 0 && elapsedMs >= ESTIMATE_AFTER_MS;
  const leftMs = isKnown ? Math.round(elapsedMs * leftBytes / gainedBytes) : null;
  return { first, report: { ...sample, leftMs } };
}
