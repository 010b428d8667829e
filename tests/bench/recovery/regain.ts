/** The interval over which throughput is counted. */
const WINDOW_MS = 1000;

/**
 * Finds the first second in which enough statements completed.
 *
 * @param timesMs The completion times, in ascending order.
 * @returns The start of that second, or null if there is none.
 */
export function firstSecondAtRate(timesMs: readonly number[], perSecond: number): number | null {
  const count = Math.ceil(perSecond);
  return timesMs.find((startMs, at) => (timesMs[at + count] ?? Infinity) - startMs <= WINDOW_MS) ?? null;
}
