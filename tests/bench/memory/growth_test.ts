import { assertEquals } from "@std/assert";
import { lastThirdGrowth } from "./growth.ts";

Deno.test("a leak counts as growth, but a warm-up and a single peak do not", () => {
  const rising = Array.from({ length: 30 }, (_, at) => 82 + at);
  assertEquals(lastThirdGrowth(rising), { before: 100, end: 110, growth: 0.1 });
  assertEquals(lastThirdGrowth(rising.map((value) => Math.min(value, 99)).with(-1, 200)).growth, 0);
});
