/**
 * A cache for values that need I/O, which keeps metrics scrapes fast while a disk or PostgreSQL hangs.
 *
 * @module
 */
import { type Clock, messageOf, type Result, withTimeout } from "../../../base/mod.ts";

/** How long a result is reused. This limits the I/O that frequent scrapes can cause. */
export const MEASURE_INTERVAL_MS = 1000;
/** How long a scrape waits. The other metrics matter most when a disk or PostgreSQL hangs. */
export const MEASURE_TIMEOUT_MS = 500;

/** A cached value. Only one attempt runs at a time, so a hung disk blocks one thread instead of one per scrape. */
export class Measurement<T> {
  #result: Result<T | null> = { ok: true, value: null };
  #isRunning = false;
  /** When the next attempt may start. The first is due immediately. */
  #dueAtMs = -Infinity;
  /** Shared by all callers until the next attempt, so an attempt that has timed out delays nobody again. */
  #lastRefresh = Promise.resolve();

  /** @param measure Returns null if there is nothing to measure, such as a server that is not running. */
  constructor(private readonly clock: Clock, private readonly measure: () => Promise<T | null>) {}

  /** The latest value; null if there is none, or if the last attempt failed or is overdue. */
  get value(): T | null {
    return this.#result.ok ? this.#result.value : null;
  }

  /** Why the last attempt failed; null if it did not. */
  get failure(): string | null {
    return this.#result.ok ? null : this.#result.reason;
  }

  /** Measures again if that is due. Resolves within `MEASURE_TIMEOUT_MS`, and never rejects. */
  refresh(): Promise<void> {
    const isDue = this.clock.nowMs() >= this.#dueAtMs;
    if (isDue && !this.#isRunning) this.#lastRefresh = this.#attemptWithTimeout();
    return this.#lastRefresh;
  }

  /** An attempt continues after the timeout, and stores its result when it ends. */
  async #attemptWithTimeout(): Promise<void> {
    const finished = await withTimeout(this.#attempt(), { clock: this.clock, timeoutMs: MEASURE_TIMEOUT_MS });
    if (finished === null) this.#result = { ok: false, reason: "The health check timed out" };
  }

  async #attempt(): Promise<void> {
    this.#isRunning = true;
    try {
      this.#result = { ok: true, value: await this.measure() };
    } catch (error) {
      // Any error is a result here: the health rules report it.
      this.#result = { ok: false, reason: messageOf(error) };
    }

    // An empty result is not cached. It costs nothing to check again, and a server may be up a moment later.
    const isEmpty = this.#result.ok && this.#result.value === null;
    this.#dueAtMs = this.clock.nowMs() + (isEmpty ? 0 : MEASURE_INTERVAL_MS);
    this.#isRunning = false;
  }
}
