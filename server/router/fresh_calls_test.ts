import { assertEquals, assertRejects } from "@std/assert";
import type { Clock } from "../../base/mod.ts";
import { shareFreshCalls } from "./fresh_calls.ts";

Deno.test("shareFreshCalls() serves concurrent callers with one call, and spaces calls even after a failure", async () => {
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
  const failSecondCall = () =>
    calls.push(nowMs) === 2 ? Promise.reject(new Error("No answer")) : Promise.resolve(calls.length);
  const pauseMs = 20;
  const sharedCall = shareFreshCalls(failSecondCall, clock, pauseMs);

  const concurrentResults = await Promise.all(Array.from({ length: 1000 }, sharedCall));
  assertEquals(new Set(concurrentResults), new Set([1]));

  await assertRejects(sharedCall);
  assertEquals(await sharedCall(), 3);
  assertEquals(calls, [1000, 1020, 1040]);
});
