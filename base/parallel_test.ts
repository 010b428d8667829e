import { assertEquals, assertRejects } from "@std/assert";
import { setImmediate } from "node:timers/promises";
import { forEachInParallel, numbersBetween } from "./concurrency.ts";

Deno.test("forEachInParallel() runs all items, as many at a time as allowed", async () => {
  for (const [count, limit] of [[0, 2], [5, 1], [9, 3], [2, 8]] as const) {
    let [running, peak, done] = [0, 0, 0];
    await forEachInParallel(numbersBetween(0, count), limit, async () => {
      peak = Math.max(peak, ++running);
      await setImmediate();
      running -= 1;
      done += 1;
    });
    assertEquals([done, peak], [count, Math.min(count, limit)]);
  }
});

Deno.test("forEachInParallel() starts no item after a failure, and waits for those in progress", async () => {
  function* broken(): Generator<number> {
    yield 0;
    throw new Error("broken");
  }
  // Item 1 fails in the callback, or in the iterator itself, while item 0 is still running.
  for (const items of [[0, 1, 2, 3], broken()]) {
    const done: number[] = [];
    const run = async (item: number): Promise<void> => {
      if (item === 1) throw new Error("broken");
      await setImmediate();
      done.push(item);
    };
    await assertRejects(() => forEachInParallel(items, 2, run), Error, "broken");
    assertEquals(done, [0]);
  }
});
