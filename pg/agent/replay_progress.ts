import type { Lsn } from "../cluster/mod.ts";
import type { ServerObservation } from "../instance/mod.ts";
import { noteValue, type Since } from "./since.ts";

/**
 * How long replay must stand still before flushed WAL behind it counts as a partial record. When a young stream ends,
 * the startup process sleeps for the rest of `wal_retrieve_retry_interval` (100 ms) before it reads that WAL.
 */
const PARTIAL_RECORD_MS = 150;

/** A standby's replay at one observation. */
export interface ReplayProgress {
  readonly lsn: Since<Lsn>;
  readonly receiveLsn: Since<Lsn | null>;
  /** Whether the startup process had read all WAL that it could, and waited for more. */
  readonly isWaiting: boolean;
  /** Whether all complete records are replayed (R13). */
  readonly isDone: boolean;
}

/** The progress before the first observation. */
export const NO_REPLAY_PROGRESS: ReplayProgress = {
  lsn: { value: -1, sinceMs: 0 },
  receiveLsn: { value: null, sinceMs: 0 },
  isWaiting: false,
  isDone: false,
};

/** Updates the progress. Once replay is done, a sealed standby reports the replayed position as its end of WAL. */
export function trackReplay(
  last: ReplayProgress,
  seen: Pick<ServerObservation, "replayLsn" | "receiveLsn" | "startupWaits">,
  nowMs: number,
  isStartupAsleep: () => boolean,
): ReplayProgress {
  const lsn = noteValue(last.lsn, seen.replayLsn ?? 0, nowMs);
  const receiveLsn = noteValue(last.receiveLsn, seen.receiveLsn, nowMs);
  if (seen.receiveLsn !== null && lsn.value >= seen.receiveLsn) {
    return { lsn, receiveLsn, isWaiting: false, isDone: true };
  }
  const stillMs = nowMs - Math.max(lsn.sinceMs, receiveLsn.sinceMs);
  // A process that was woken and gets no processor time still shows its wait event, so the kernel is asked too.
  const isWaiting = seen.startupWaits &&
    (seen.receiveLsn === null ||
      (stillMs >= PARTIAL_RECORD_MS && isStartupAsleep()));
  const isDone = isWaiting && last.isWaiting && last.lsn.value === lsn.value;
  return { lsn, receiveLsn, isWaiting, isDone };
}
