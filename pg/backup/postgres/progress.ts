/**
 * Progress reports of long operations, such as backups and restores. Each report becomes a line on a terminal or an
 * entry in the Raft log, so they are deliberately coarse.
 *
 * @module
 */
import { formatTimeLeft } from "../../../base/mod.ts";
import { CLOCK } from "../../instance/mod.ts";

/** Receives a description of the current step, which may end with a percentage and the time left. */
export type BackupProgress = (text: string) => void;

/** Formats progress as a percentage, rounded down to a multiple of 10. */
export function percentOf(done: number, total: number): string {
  return `${10 * Math.floor(10 * Math.max(0, done) / Math.max(1, done, total))} %`;
}

/** An earlier estimate would mostly measure the start. */
const ESTIMATE_AFTER_MS = 3000;
/** Within a step of 10 %, the estimate is renewed this often. */
const ESTIMATE_INTERVAL_MS = 60_000;

/** Starts reporting like `Copying, 40 %, 3 min left`. Call the returned function with each completed amount. */
export function startProgress(
  label: string,
  total: number,
  onProgress: BackupProgress,
  doneBefore = 0,
): (amount: number) => void {
  const startMs = CLOCK.nowMs();
  let done = doneBefore;
  let last = { percent: "", atMs: 0 };
  const advance = (amount: number): void => {
    done += amount;
    const elapsedMs = CLOCK.nowMs() - startMs;
    const percent = percentOf(done, total);
    if (percent === last.percent && elapsedMs - last.atMs < ESTIMATE_INTERVAL_MS) return;
    last = { percent, atMs: elapsedMs };

    const estimate = elapsedMs >= ESTIMATE_AFTER_MS && done > doneBefore && done < total
      ? `, ${formatTimeLeft(elapsedMs * (total - done) / (done - doneBefore))} left`
      : "";
    onProgress(`${label}, ${percent}${estimate}`);
  };
  advance(0);
  return advance;
}
