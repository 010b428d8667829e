/**
 * Limits concurrent work: a parallel loop with a bound, and one result shared among concurrent callers.
 *
 * @module
 */

/**
 * Runs `run` for each item, at most `limit` at a time, and pulls items lazily. After a failure it starts no more, and
 * rejects once the running ones have settled.
 */
export async function forEachInParallel<T>(
  items: Iterable<T> | AsyncIterable<T>,
  limit: number,
  run: (item: T) => Promise<unknown>,
): Promise<void> {
  const running = new Set<Promise<unknown>>();
  const errors: unknown[] = [];
  try {
    for await (const item of items) {
      if (errors.length > 0) break;
      // `work` never rejects, so a failure cannot cut short the final wait for the other items.
      const work: Promise<unknown> = run(item).catch((error) => errors.push(error)).finally(() => running.delete(work));
      running.add(work);
      if (running.size >= limit) await Promise.race(running);
    }
  } finally {
    await Promise.all(running);
  }
  if (errors.length > 0) throw errors[0];
}

/** The integers in [first, end). */
export function* numbersBetween(first: number, end: number): Generator<number> {
  for (let number = first; number < end; number++) yield number;
}

/**
 * Caches the result of a costly function for `forMs`, and lets concurrent callers share one run. A failure is cached
 * too, so that callers can't hammer what fails.
 *
 * @example Usage
 * ```ts
 * import { assertEquals } from "@std/assert";
 * import { shareResult } from "./concurrency.ts";
 *
 * let runs = 0;
 * const count = shareResult(() => Promise.resolve(++runs), { nowMs: () => 0, forMs: 1000 });
 * await count();
 * assertEquals(await count(), 1);
 * ```
 */
export function shareResult<T>(
  run: () => Promise<T>,
  { nowMs, forMs }: { readonly nowMs: () => number; readonly forMs: number },
): () => Promise<T> {
  let result: Promise<T> | null = null;
  let expiresAtMs = 0;
  return () => {
    if (result !== null && nowMs() < expiresAtMs) return result;
    // A run in progress never expires.
    expiresAtMs = Infinity;
    result = run().finally(() => {
      expiresAtMs = nowMs() + forMs;
    });
    return result;
  };
}

/** Wraps a pure function of strings, so that it runs again only if its arguments differ from those of the last call. */
export function memoizeLast<A extends readonly string[], R>(compute: (...args: A) => R): (...args: A) => R {
  let last: { readonly args: A; readonly result: R } | null = null;
  return (...args) => {
    if (!last?.args.every((arg, index) => arg === args[index])) last = { args, result: compute(...args) };
    return last.result;
  };
}
