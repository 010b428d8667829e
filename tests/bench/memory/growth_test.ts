import { assertEquals } from "@std/assert";
import { lastThirdGrowth } from "./growth.ts";

Deno.test("lastThirdGrowth() reports a steady rise, but not a warm-up or a single peak", () => {
  const rising = Array.from({ length: 30 }, (_, at) => 82 + at);
  assertEquals(lastThirdGrowth(rising), { before: 100, end: 110, growth: 0.1 });

  const plateauWithPeak = rising.map((value) => Math.min(value, 99)).with(-1, 200);
  assertEquals(lastThirdGrowth(plateauWithPeak).growth, 0);
});
