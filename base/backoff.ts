/**
 * Returns the delay before the next try. It doubles with each failure.
 *
 * @param failures How many tries in a row have failed; at least 1.
 * @param bounds The delay after the first failure, and the longest delay.
 *
 * @example Usage
 * ```ts
 * import { assertEquals } from "@std/assert";
 * import { backoffMs } from "./backoff.ts";
 *
 * const delays = [1, 2, 3, 5000].map((count) => backoffMs(count, { firstMs: 50, maxMs: 150 }));
 * assertEquals(delays, [50, 100, 150, 150]);
 * ```
 */
export function backoffMs(
  failures: number,
  { firstMs, maxMs }: { readonly firstMs: number; readonly maxMs: number },
): number {
  return Math.min(firstMs * 2 ** Math.max(0, failures - 1), maxMs);
}
