import { assertEquals } from "@std/assert";
import { holdCancel } from "./hold_cancel.ts";

/**
 * Each answer lists the PIDs that wait for synchronous standbys; null is no response. The epoch ends after the last
 * answer.
 */
const CASES = [
  ["is forwarded at once if its backend is not waiting", ["55,6"], "at_once"],
  ["is held until the wait is over", ["5", "4,5", ""], "after_wait"],
  ["is held while the primary does not answer", [null, null, ""], "after_wait"],
  ["is dropped when the epoch is over", ["5", "5"], "over"],
] as const;

const BACKEND_PID = 5;

for (const [behavior, answers, verdict] of CASES) {
  Deno.test(`a cancel request ${behavior}`, async () => {
    const remaining = [...answers];
    const isEpochOpen = () => remaining.length > 0;
    const listWaiters = () => Promise.resolve(remaining.shift() ?? null);

    assertEquals(await holdCancel(BACKEND_PID, isEpochOpen, listWaiters), verdict);
    assertEquals(remaining, []);
  });
}
