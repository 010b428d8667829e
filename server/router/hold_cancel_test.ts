import { assertEquals } from "@std/assert";
import { holdCancel } from "./hold_cancel.ts";

/** Who waits, in turn; null for no answer. The epoch ends with the list. */
const CASES = [
  ["passes at once if its backend does not wait", ["55,6"], "at_once"],
  ["is held until the wait is over", ["5", "4,5", ""], "after_wait"],
  ["is held while the primary does not answer", [null, null, ""], "after_wait"],
  ["is dropped when the epoch is over", ["5", "5"], "over"],
] as const;

for (const [promise, answers, verdict] of CASES) {
  Deno.test(`a cancel request ${promise}`, async () => {
    const left = [...answers];
    assertEquals(await holdCancel(5, () => left.length > 0, () => Promise.resolve(left.shift() ?? null)), verdict);
    assertEquals(left, []);
  });
}
