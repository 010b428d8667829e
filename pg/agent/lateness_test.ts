import { assertEquals } from "@std/assert";
import { Lateness } from "./context.ts";

/** The worst lateness after reports at these times. */
function worstAfter(...atMs: readonly number[]): number {
  const lateness = new Lateness();
  for (const nowMs of atMs) lateness.tick(nowMs, 500, 1000);
  return lateness.worstMs;
}

Deno.test("Lateness knows the worst of the last ten seconds, and no stop", () => {
  assertEquals(worstAfter(0), 0);
  assertEquals(worstAfter(0, 500, 900), 0);
  assertEquals(worstAfter(0, 800, 1300), 300);
  assertEquals(worstAfter(0, 800, 1400), 300);
  assertEquals(worstAfter(0, 800, 1700), 400);
  assertEquals(worstAfter(0, 1700), 0);
  const later = Array.from({ length: 21 }, (_, at) => 800 + 500 * at);
  assertEquals(worstAfter(0, ...later.slice(0, 20)), 300);
  assertEquals(worstAfter(0, ...later), 0);
});
