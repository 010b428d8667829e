import { assert, assertEquals } from "@std/assert";
import type { Clock, Timer } from "./clock.ts";
import { delayToNextTick, every } from "./timers.ts";

const PERIOD_MS = 250;

/** A clock with one timer, which the test fires. */
class FakeClock implements Clock {
  #nowMs: number;
  #timer: { readonly dueMs: number; readonly run: () => void } | null = null;

  constructor({ startMs = 0 } = {}) {
    this.#nowMs = startMs;
  }

  nowMs(): number {
    return this.#nowMs;
  }

  after(delayMs: number, run: () => void): Timer {
    this.#timer = { dueMs: this.#nowMs + delayMs, run };
    return { cancel: () => this.#timer = null };
  }

  hasTimer(): boolean {
    return this.#timer !== null;
  }

  /** Advances to `lateMs` after the timer is due, and runs it. */
  fireTimer({ lateMs = 0 } = {}): void {
    assert(this.#timer !== null, "No timer is set");
    const { dueMs, run } = this.#timer;
    this.#nowMs = dueMs + lateMs;
    this.#timer = null;
    run();
  }
}

Deno.test("every() calls at multiples of its period, however late a call came", () => {
  const clock = new FakeClock({ startMs: 1020 });
  const callTimesMs: number[] = [];
  every(clock, PERIOD_MS, () => callTimesMs.push(clock.nowMs()));

  clock.fireTimer();
  clock.fireTimer({ lateMs: 3 });
  clock.fireTimer();
  clock.fireTimer({ lateMs: 600 });
  clock.fireTimer();

  // 1250 is the first multiple after the start. The late call at 2600 has skipped the ticks at 2250 and 2500.
  assertEquals(callTimesMs, [1250, 1500 + 3, 1750, 2000 + 600, 2750]);
});

Deno.test("every() does not call twice for a timer that ran early", () => {
  const clock = new FakeClock();
  const callTimesMs: number[] = [];
  every(clock, PERIOD_MS, () => callTimesMs.push(clock.nowMs()));

  clock.fireTimer({ lateMs: -0.4 });
  clock.fireTimer();

  assertEquals(callTimesMs, [PERIOD_MS - 0.4, 2 * PERIOD_MS]);
});

Deno.test("every() can be cancelled from within a call", () => {
  const clock = new FakeClock();
  const timer = every(clock, PERIOD_MS, () => timer.cancel());

  clock.fireTimer();

  assert(!clock.hasTimer());
});

Deno.test("delayToNextTick() makes ticks coincide if one period divides the other", () => {
  // The starts lie on, before, after and between the ticks of `PERIOD_MS`.
  for (const startMs of [0, 17, 249, 251, 499.5, 1234.5]) {
    const slowTickMs = startMs + delayToNextTick(startMs, 4 * PERIOD_MS);

    let fastTickMs = startMs;
    while (fastTickMs < slowTickMs) fastTickMs += delayToNextTick(fastTickMs, PERIOD_MS);

    assertEquals(fastTickMs, slowTickMs, `starting at ${startMs}`);
  }
});
