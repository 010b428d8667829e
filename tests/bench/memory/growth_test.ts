/**
 * `lastThirdGrowth()` looks for a leak in a series of memory sizes. Of 30 samples, it compares the median of the three
 * that end the second third with the median of the last three.
 *
 * @module
 */
import { assertEquals } from "@std/assert";
import { lastThirdGrowth } from "./growth.ts";

function repeat(size: number, { times }: { times: number }): number[] {
  return new Array(times).fill(size);
}

Deno.test("lastThirdGrowth() reports a steady rise", () => {
  // From 82 to 111, so the two medians are those of 99 to 101 and of 109 to 111.
  const samples = Array.from({ length: 30 }, (_, index) => 82 + index);

  const result = lastThirdGrowth(samples);

  assertEquals(result, { before: 100, end: 110, growth: 0.1 });
});

Deno.test("lastThirdGrowth() ignores a warm-up that ends before the last third", () => {
  const samples = [...repeat(82, { times: 17 }), ...repeat(99, { times: 13 })];

  const { growth } = lastThirdGrowth(samples);

  assertEquals(growth, 0);
});

Deno.test("lastThirdGrowth() ignores a single peak at the end", () => {
  const samples = [...repeat(99, { times: 29 }), 200];

  const { growth } = lastThirdGrowth(samples);

  assertEquals(growth, 0);
});
