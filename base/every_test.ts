import { assert, assertEquals } from "@std/assert";
import { delayToNextTick, every } from "./timers.ts";

/** A fake clock with one timer, which the test fires. */
function createFakeClock(startMs: number): {
  clock: Parameters<typeof every>[0];
  /** Fires the timer `lateMs` after it is due, and returns that time. */
  next(lateMs?: number): number;
  isArmed(): boolean;
} {
  let nowMs = startMs;
  let due: { readonly atMs: number; readonly run: () => void } | null = null;
  return {
    clock: {
      nowMs: () => nowMs,
      after: (delayMs, run) => {
        due = { atMs: nowMs + delayMs, run };
        return {
          cancel: () => {
            due = null;
          },
        };
      },
    },
    next(lateMs = 0): number {
      assert(due !== null);
      nowMs = due.atMs + lateMs;
      const { run } = due;
      due = null;
      run();
      return nowMs;
    },
    isArmed: () => due !== null,
  };
}

Deno.test("every() calls at multiples of its period, however late a call came", () => {
  const { clock, next } = createFakeClock(1020);
  let calls = 0;

  every(clock, 250, () => calls += 1);

  assertEquals(next(), 1250);
  assertEquals(next(3), 1503);
  assertEquals(next(), 1750);
  assertEquals(next(600), 2600);
  assertEquals(next(), 2750);
  assertEquals(calls, 5);
});

Deno.test("every() does not call twice for a timer that ran early", () => {
  const { clock, next } = createFakeClock(0);
  every(clock, 250, () => {});

  assertEquals(next(-0.4), 249.6);
  assertEquals(next(), 500);
});

Deno.test("every() coincides with a timer whose period divides its own", () => {
  for (const nowMs of [0, 17, 249, 251, 499.5, 1234.5]) {
    const slowTickMs = nowMs + delayToNextTick(nowMs, 1000);
    let fastTickMs = nowMs + delayToNextTick(nowMs, 250);
    while (fastTickMs < slowTickMs) fastTickMs += delayToNextTick(fastTickMs, 250);
    assertEquals(fastTickMs, slowTickMs);
  }
});

Deno.test("every() stops once cancelled, also from within a call", () => {
  const { clock, next, isArmed } = createFakeClock(0);
  const timer = every(clock, 250, () => timer.cancel());

  next();

  assert(!isArmed());
});
