/**
 * Lets callers share the result of a costly function. A failure is shared too, so that callers can't hammer what fails.
 *
 * @param run The function. It never runs twice at the same time.
 * @param options The time source, and how long a result is reused after it came.
 *
 * @example Usage
 * ```ts
 * import { shareResult } from "./share_result.ts";
 *
 * let runs = 0;
 * const count = shareResult(() => Promise.resolve(++runs), { nowMs: () => 0, forMs: 1000 });
 * await count();
 * if (await count() !== 1) throw new Error("The first result is reused");
 * ```
 */
export function shareResult<T>(
  run: () => Promise<T>,
  { nowMs, forMs }: { readonly nowMs: () => number; readonly forMs: number },
): () => Promise<T> {
  let result: Promise<T> | null = null;
  let dueAtMs = 0;
  return () => {
    if (result !== null && nowMs() < dueAtMs) return result;
    dueAtMs = Infinity;
    result = run().finally(() => dueAtMs = nowMs() + forMs);
    return result;
  };
}
