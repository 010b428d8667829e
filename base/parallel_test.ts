import { assertEquals, assertRejects } from "@std/assert";
import { setImmediate } from "node:timers/promises";
import { forEachInParallel, numbersBetween } from "./concurrency.ts";

Deno.test("forEachInParallel() runs all items, as many at a time as allowed", async () => {
  for (const [count, limit] of [[0, 2], [5, 1], [9, 3], [2, 8]] as const) {
    let [running, most, done] = [0, 0, 0];
    await forEachInParallel(numbersBetween(0, count), limit, async () => {
      most = Math.max(most, ++running);
      await setImmediate();
      running -= 1;
      done += 1;
    });
    assertEquals([done, most], [count, Math.min(count, limit)]);
  }
});

Deno.test("forEachInParallel() starts nothing after a failure, and waits for what runs", async () => {
  function* broken(): Generator<number> {
    yield 0;
    throw new Error("broken");
  }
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
