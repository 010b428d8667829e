import { assertEquals } from "@std/assert";
import { secondHalfGrowth } from "./growth.ts";

Deno.test("a leak counts as growth, but a warm-up and a single peak do not", () => {
  const rising = Array.from({ length: 36 }, (_, at) => 84 + at);
  assertEquals(secondHalfGrowth(rising), { halfway: 100, end: 118, growth: 0.18 });
  assertEquals(secondHalfGrowth(rising.map((value) => Math.min(value, 99)).with(-1, 200)).growth, 0);
});
