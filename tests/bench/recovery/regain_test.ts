import { assertEquals } from "@std/assert";
import { firstSecondAtRate } from "./regain.ts";

Deno.test("throughput is regained in the first second at that rate, and not by a short burst", () => {
  const timesMs = [0, 1, 2, 3, 2000, 3000, 3250, 3500, 3750, 4000, 4250];
  assertEquals(firstSecondAtRate(timesMs, 4), 3000);
  assertEquals(firstSecondAtRate(timesMs, 4.5), null);
});
