import { assertEquals, assertRejects } from "@std/assert";
import type { Clock } from "../../base/mod.ts";
import { shareFreshCalls } from "./fresh_calls.ts";

Deno.test("one call answers all who asked before it began, and the next comes after a pause, also if it fails", async () => {
  const calls: number[] = [];
  let nowMs = 1000;
  const clock: Clock = {
    nowMs: () => nowMs,
    after: (ms, run) => {
      nowMs += ms;
      queueMicrotask(run);
      return { cancel: () => {} };
    },
  };
  const ask = shareFreshCalls(
    () => calls.push(nowMs) === 2 ? Promise.reject(new Error("No answer")) : Promise.resolve(calls.length),
    clock,
    20,
  );
  assertEquals(new Set(await Promise.all(Array.from({ length: 1000 }, ask))), new Set([1]));
  await assertRejects(ask);
  assertEquals(await ask(), 3);
  assertEquals(calls, [1000, 1020, 1040]);
});
