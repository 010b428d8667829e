import { type Clock, withTimeout } from "../../base/mod.ts";

/** Anyone may scrape, so a result is reused for this long. */
export const MEASURE_INTERVAL_MS = 1000;
/** How long a scrape waits. The other metrics matter most when a disk or PostgreSQL hangs. */
export const MEASURE_TIMEOUT_MS = 500;

/** A value for the metrics that takes I/O to get. */
export interface CachedMeasurement<T> {
  /** Measures again if that is due. Never rejects. */
  refresh(): Promise<void>;
  /** The last result; null if that attempt failed or is overdue. */
  last(): T | null;
}

/** Creates a measurement. One attempt runs at a time, so a hung disk holds one thread and not one per scrape. */
export function createMeasurement<T>(
  clock: Clock,
  measure: () => Promise<T | null>,
): CachedMeasurement<T> {
  let value: T | null = null;
  let dueAtMs = -Infinity;
  let awaited = Promise.resolve();

  async function attempt(): Promise<void> {
    dueAtMs = Infinity;
    value = await measure().catch(() => null);
    dueAtMs = clock.nowMs() + MEASURE_INTERVAL_MS;
  }

  async function attemptInTime(): Promise<void> {
    const limits = { clock, timeoutMs: MEASURE_TIMEOUT_MS };
    if (await withTimeout(attempt(), limits) === null) value = null;
  }

  return {
    refresh(): Promise<void> {
      if (clock.nowMs() >= dueAtMs) awaited = attemptInTime();
      return awaited;
    },
    last: () => value,
  };
}
