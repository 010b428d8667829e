/**
 * `firstSecondAtRate(timesMs, perSecond)` finds when a workload has regained its throughput: at the first statement
 * that `perSecond` more follow within a second.
 *
 * @module
 */
import { assertEquals } from "@std/assert";
import { firstSecondAtRate } from "./regain.ts";

// The times at which statements completed, in milliseconds.
const SHORT_BURST = [0, 1, 2, 3];
const STRAGGLER = 2000;
const FOUR_PER_SECOND = [3000, 3250, 3500, 3750, 4000, 4250];

Deno.test("firstSecondAtRate() finds the start of the first second that sustains the rate", () => {
  const startMs = firstSecondAtRate([STRAGGLER, ...FOUR_PER_SECOND], 4);

  assertEquals(startMs, 3000);
});

Deno.test("firstSecondAtRate() ignores a burst that no further statement follows within the second", () => {
  // Only three statements follow the first of the burst.
  const startMs = firstSecondAtRate([...SHORT_BURST, STRAGGLER, ...FOUR_PER_SECOND], 4);

  assertEquals(startMs, 3000);
});

Deno.test("firstSecondAtRate() returns null if the rate is never reached", () => {
  const startMs = firstSecondAtRate([...SHORT_BURST, STRAGGLER, ...FOUR_PER_SECOND], 4.5);

  assertEquals(startMs, null);
});
