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

Deno.test("concurrent tasks share the rate", async () => {
  const clock = skippingClock();
  const limiter = new RateLimiter(clock, () => 1000);
  await Promise.all([500, 2000, 100, 1].map((bytes) => limiter.admit(bytes, signal)));
  assertEquals(clock.nowMs(), 2600);
});

Deno.test("a waiting task notices that the limit was removed", async () => {
  let rate = 1;
  const clock = skippingClock(() => rate = 0);
  const limiter = new RateLimiter(clock, () => rate);
  await limiter.admit(1_000_000, signal);
  await limiter.admit(1_000_000, signal);
  assertEquals(clock.nowMs(), 1000);
});

Deno.test("an abort ends a wait, and the next task is still admitted", async () => {
  const controller = new AbortController();
  const limiter = new RateLimiter(skippingClock(() => controller.abort()), () => 1);
  await limiter.admit(5, signal);
  await assertRejects(() => limiter.admit(5, controller.signal));
  await limiter.admit(5, signal);
});
