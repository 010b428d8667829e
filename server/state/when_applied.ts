import { systemClock, waitForChange } from "../../base/mod.ts";
import type { RaftServer } from "../../raft/mod.ts";

/**
 * Waits for a condition that changes only when entries are applied.
 *
 * @param node The node.
 * @param holds The condition.
 * @param timeoutMs The time limit.
 * @param signal Ends the wait early.
 * @returns Whether the condition holds at the end.
 */
export async function whenApplied(
  { raft }: { readonly raft: Pick<RaftServer, "onChange"> },
  holds: () => boolean,
  timeoutMs: number,
  signal: AbortSignal,
): Promise<boolean> {
  if (holds()) return true;
  const limits = { clock: systemClock(), timeoutMs, signal };
  await waitForChange(raft.onChange, holds, limits);
  return holds();
}
