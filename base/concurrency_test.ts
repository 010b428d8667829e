import { assertEquals, assertStrictEquals } from "@std/assert";
import { memoizeLast } from "./concurrency.ts";

/** Returns a new array on each call, so a result's identity shows whether it was computed again. */
function createPair(first: string, second: string): string[] {
  return [first, second];
}

Deno.test("memoizeLast() reuses the result for the same arguments", () => {
  const memoized = memoizeLast(createPair);
  const result = memoized("a", "b");

  assertEquals(result, ["a", "b"]);
  assertStrictEquals(memoized("a", "b"), result);
});

Deno.test("memoizeLast() computes again when any one argument changes", () => {
  const memoized = memoizeLast(createPair);
  memoized("a", "b");

  assertEquals(memoized("a", "c"), ["a", "c"]);
  assertEquals(memoized("b", "c"), ["b", "c"]);
});
