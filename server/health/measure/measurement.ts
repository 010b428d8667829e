/**
 * A cache for values that need I/O, which keeps metrics scrapes fast while a disk or PostgreSQL hangs.
 *
 * @module
 */
import { type Clock, messageOf, withTimeout } from "../../../base/mod.ts";

/** Anyone may scrape, so a result is reused for this long. */
export const MEASURE_INTERVAL_MS = 1000;
/** How long a scrape waits. The other metrics matter most when a disk or PostgreSQL hangs. */
export const MEASURE_TIMEOUT_MS = 500;

/**
 * A value that takes I/O to get. One attempt runs at a time, so a hung disk holds one thread and not one per scrape.
 */
export class Measurement<T> {
  /** Null if the last attempt failed or is overdue. */
  value: T | null = null;
  failure: string | null = null;
  #dueAtMs = -Infinity;
  #awaited = Promise.resolve();

  constructor(private readonly clock: Clock, private readonly measure: () => Promise<T | null>) {}

  /** Measures again if that is due. Never rejects. */
  refresh(): Promise<void> {
    const { clock } = this;
    if (clock.nowMs() < this.#dueAtMs) return this.#awaited;
    return this.#awaited = withTimeout(this.#attempt(), { clock, timeoutMs: MEASURE_TIMEOUT_MS }).then((done) => {
      if (done === null) this.#set(null, "It did not answer in time");
    });
  }

  async #attempt(): Promise<void> {
    this.#dueAtMs = Infinity;
    await this.measure().then((value) => this.#set(value, null), (error) => this.#set(null, messageOf(error)));
    // There was nothing to measure, which costs nothing to find out again: a server may serve a moment later.
    const isEmpty = this.value === null && this.failure === null;
    this.#dueAtMs = this.clock.nowMs() + (isEmpty ? 0 : MEASURE_INTERVAL_MS);
  }

  #set(value: T | null, failure: string | null): void {
    this.value = value;
    this.failure = failure;
  }
}
