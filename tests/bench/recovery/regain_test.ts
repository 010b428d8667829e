import { assertEquals } from "@std/assert";
import { firstSecondAtRate } from "./regain.ts";

Deno.test("firstSecondAtRate() finds the first second that sustains a rate, and ignores a short burst", () => {
  // A burst in the first 3 ms, and four operations per second from 3000 ms on.
  const timesMs = [0, 1, 2, 3, 2000, 3000, 3250, 3500, 3750, 4000, 4250];

  assertEquals(firstSecondAtRate(timesMs, 4), 3000);
  assertEquals(firstSecondAtRate(timesMs, 4.5), null);
});
