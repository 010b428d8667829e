import { assertEquals, assertRejects } from "@std/assert";
import { setImmediate } from "node:timers/promises";
import { forEachInParallel, numbersBetween } from "./concurrency.ts";

/** Runs `items` short tasks. Returns how many have finished, and the most that ran at a time. */
async function runTasks({ items, limit }: { items: number; limit: number }): Promise<{ done: number; peak: number }> {
  let running = 0;
  let done = 0;
  let peak = 0;
  await forEachInParallel(numbersBetween(0, items), limit, async () => {
    running += 1;
    peak = Math.max(peak, running);
    await setImmediate();
    running -= 1;
    done += 1;
  });
  return { done, peak };
}

Deno.test("forEachInParallel() runs as many items at a time as the limit allows", async () => {
  assertEquals(await runTasks({ items: 5, limit: 1 }), { done: 5, peak: 1 });
  assertEquals(await runTasks({ items: 9, limit: 3 }), { done: 9, peak: 3 });
  assertEquals(await runTasks({ items: 2, limit: 8 }), { done: 2, peak: 2 });
});

Deno.test("forEachInParallel() resolves if there are no items", async () => {
  assertEquals(await runTasks({ items: 0, limit: 2 }), { done: 0, peak: 0 });
});

Deno.test("forEachInParallel() finishes only the items in progress when one fails", async () => {
  const limit = 2;
  const done: string[] = [];

  const result = forEachInParallel(["in progress", "failing", "queued", "also queued"], limit, async (item) => {
    if (item === "failing") throw new Error("broken");
    await setImmediate();
    done.push(item);
  });

  await assertRejects(() => result, Error, "broken");
  assertEquals(done, ["in progress"]);
});

Deno.test("forEachInParallel() finishes the items in progress when the iterator fails", async () => {
  function* failingItems(): Generator<string> {
    yield "in progress";
    throw new Error("broken");
  }
  const limit = 2;
  const done: string[] = [];

  const result = forEachInParallel(failingItems(), limit, async (item) => {
    await setImmediate();
    done.push(item);
  });

  await assertRejects(() => result, Error, "broken");
  assertEquals(done, ["in progress"]);
});
