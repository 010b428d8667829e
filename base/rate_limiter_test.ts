import { assertEquals, assertRejects } from "@std/assert";
import type { Clock } from "./clock.ts";
import { RateLimiter } from "./rate_limiter.ts";

const { signal } = new AbortController();

/** A clock on which every wait ends at once, and advances the time. */
function skippingClock(onWait: () => void = () => {}): Clock {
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
  const clock = skippingClock();
  const limiter = new RateLimiter(clock, () => 1000);

  await Promise.all([500, 2000, 100, 1].map((bytes) => limiter.admit(bytes, signal)));

  // The last task waits for the 2,600 bytes before it, at 1,000 bytes per second.
  assertEquals(clock.nowMs(), 2600);
});

Deno.test("RateLimiter releases a waiting task when the limit is removed", async () => {
  let rate = 1;

  // A rate of 0 means no limit.
  const clock = skippingClock(() => rate = 0);
  const limiter = new RateLimiter(clock, () => rate);

  await limiter.admit(1_000_000, signal);
  await limiter.admit(1_000_000, signal);

  // The task rechecks the rate after one second, instead of waiting for a million.
  assertEquals(clock.nowMs(), 1000);
});

Deno.test("RateLimiter rejects an aborted wait, and still admits the next task", async () => {
  const controller = new AbortController();
  const limiter = new RateLimiter(skippingClock(() => controller.abort()), () => 1);

  await limiter.admit(5, signal);

  await assertRejects(() => limiter.admit(5, controller.signal));
  await limiter.admit(5, signal);
});
