import { assertEquals } from "@std/assert";
import { memoizeLast } from "./concurrency.ts";

Deno.test("memoizeLast() computes again only when an argument changes", () => {
  let calls = 0;
  // The result ends with the number of computations so far.
  const join = memoizeLast((a: string, b: string) => `${a}${b}${++calls}`);

  assertEquals([join("a", "b"), join("a", "b"), join("a", "c"), join("b", "c")], ["ab1", "ab1", "ac2", "bc3"]);
});
