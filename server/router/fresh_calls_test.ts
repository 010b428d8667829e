import { assertEquals, assertRejects } from "@std/assert";
import type { Clock } from "../../base/mod.ts";
import { shareFreshCalls } from "./fresh_calls.ts";

const INTERVAL_MS = 20;

/** A clock that starts at 0, and jumps ahead instead of waiting. */
function createInstantClock(): Clock {
  let nowMs = 0;
  return {
    nowMs: () => nowMs,
    after: (delayMs, run) => {
      nowMs += delayMs;
      queueMicrotask(run);
      return { cancel: () => {} };
    },
  };
}

/** Returns a query whose results are 1, 2, 3 and so on, which shows a caller whose result it has received. */
function createCountingQuery(): () => Promise<number> {
  let count = 0;
  return () => {
    count += 1;
    return Promise.resolve(count);
  };
}

Deno.test("shareFreshCalls() serves concurrent callers with one call", async () => {
  const sharedQuery = shareFreshCalls(createCountingQuery(), createInstantClock(), INTERVAL_MS);

  const results = await Promise.all([sharedQuery(), sharedQuery(), sharedQuery()]);

  assertEquals(results, [1, 1, 1]);
});

Deno.test("shareFreshCalls() never gives a later caller an earlier result", async () => {
  const sharedQuery = shareFreshCalls(createCountingQuery(), createInstantClock(), INTERVAL_MS);

  const first = await sharedQuery();
  const second = await sharedQuery();

  assertEquals(first, 1);
  assertEquals(second, 2);
});

Deno.test("shareFreshCalls() leaves the interval between calls, even after a failure", async () => {
  const clock = createInstantClock();
  const startTimesMs: number[] = [];
  let isFailing = false;
  const query = (): Promise<void> => {
    startTimesMs.push(clock.nowMs());
    return isFailing ? Promise.reject(new Error("No answer")) : Promise.resolve();
  };
  const sharedQuery = shareFreshCalls(query, clock, INTERVAL_MS);

  await sharedQuery();
  isFailing = true;
  await assertRejects(sharedQuery, Error, "No answer");
  isFailing = false;
  await sharedQuery();

  assertEquals(startTimesMs, [0, INTERVAL_MS, 2 * INTERVAL_MS]);
});
