/**
 * Helpers that measure durations across observations. The caller passes the time, so they work on a simulated clock.
 *
 * @module
 */

/** How long a peak of CPU wait time is remembered. */
const REMEMBERED_MS = 10_000;

/** Measures how long a value has been the same. */
export class Stopwatch {
  #value: unknown;
  #sinceMs = 0;

  /** Records the current value, and returns the time since it last changed. */
  unchangedMs(value: string | number | boolean | null, nowMs: number): number {
    if (value !== this.#value) this.#sinceMs = nowMs;
    this.#value = value;
    return nowMs - this.#sinceMs;
  }

  /** How long a condition has held; 0 if it does not. */
  trueMs(holds: boolean, nowMs: number): number {
    const ms = this.unchangedMs(holds, nowMs);
    return holds ? ms : 0;
  }
}

/** The longest of the recently recorded durations. */
export class RecentPeak {
  #worstMs = 0;
  #worstAtMs = -Infinity;
  /** The peak since then, which replaces the current one when it expires. One low sample does not reset it. */
  #nextMs = 0;

  get worstMs(): number {
    return this.#worstMs;
  }

  record(nowMs: number, sampleMs: number): void {
    this.#nextMs = Math.max(this.#nextMs, sampleMs);
    if (sampleMs <= this.#worstMs && nowMs - this.#worstAtMs < REMEMBERED_MS) return;
    this.#worstMs = this.#nextMs;
    this.#nextMs = 0;
    this.#worstAtMs = nowMs;
  }
}
