/**
 * Decides when a cancel request may reach the primary. The loops wait for this verdict; see data_path/loop/cancels.ts.
 *
 * @module
 */
import type { CancelVerdict } from "./data_path/questions.ts";

/**
 * Holds a cancel request back while its backend waits for standbys. PostgreSQL would end the wait and report success
 * for a commit that no standby has (T1). A failed query counts as waiting.
 *
 * @param findWaiters Returns the comma-separated IDs of the waiting backends, or null. It also paces this loop.
 */
export async function holdCancel(
  pid: number,
  isEpochOpen: () => boolean,
  findWaiters: () => Promise<string | null>,
): Promise<CancelVerdict> {
  let verdict: CancelVerdict = "at_once";
  while (isEpochOpen()) {
    const waiters = await findWaiters();
    const mayBeWaiting = waiters === null || waiters.split(",").includes(`${pid}`);
    if (!mayBeWaiting) return verdict;
    verdict = "after_wait";
  }
  return "over";
}
