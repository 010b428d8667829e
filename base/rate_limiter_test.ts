// `RateLimiter.admit(bytes)` lets a task begin once the previous task's bytes have used up their time at the rate.
import { assertEquals, assertRejects } from "@std/assert";
import type { Clock } from "./clock.ts";
import { RateLimiter } from "./rate_limiter.ts";

const NEVER_ABORTED = new AbortController().signal;
const NO_LIMIT = 0;

/** A clock that starts at 0, and jumps ahead instead of waiting. It calls `onWait` during each wait. */
function createInstantClock({ onWait = (): void => {} } = {}): Clock {
  let nowMs = 0;
  return {
    nowMs: () => nowMs,
    after: (delayMs, run) => {
      nowMs += delayMs;
      onWait();
      queueMicrotask(run);
      return { cancel: () => {} };
    },
  };
}

Deno.test("RateLimiter shares its rate among concurrent tasks", async () => {
  const bytesPerSecond = 1000;
  const clock = createInstantClock();
  const limiter = new RateLimiter(clock, () => bytesPerSecond);

  await Promise.all([500, 2000, 100, 1].map((bytes) => limiter.admit(bytes, NEVER_ABORTED)));

  // The last task waits one millisecond for each byte of the tasks before it.
  assertEquals(clock.nowMs(), 500 + 2000 + 100);
});

Deno.test("RateLimiter releases a waiting task within a second when the limit is removed", async () => {
  let bytesPerSecond = 1;
  const clock = createInstantClock({ onWait: () => bytesPerSecond = NO_LIMIT });
  const limiter = new RateLimiter(clock, () => bytesPerSecond);
  // This task is admitted at once, and uses up the next million seconds.
  await limiter.admit(1_000_000, NEVER_ABORTED);

  await limiter.admit(1_000_000, NEVER_ABORTED);

  assertEquals(clock.nowMs(), 1000); // A waiting task reads the limit again every second.
});

Deno.test("RateLimiter rejects only the task whose wait is aborted", async () => {
  const bytesPerSecond = 1;
  const controller = new AbortController();
  const clock = createInstantClock({ onWait: () => controller.abort() });
  const limiter = new RateLimiter(clock, () => bytesPerSecond);
  // This task is admitted at once, and makes the next ones wait.
  await limiter.admit(5, NEVER_ABORTED);

  await assertRejects(() => limiter.admit(5, controller.signal));
  await limiter.admit(5, NEVER_ABORTED);
});
