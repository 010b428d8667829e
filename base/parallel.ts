/**
 * Runs a function for each item, some at a time. After a failure it starts no more, and rejects once all that have
 * started have ended.
 *
 * @param items They are taken only when there is room.
 * @param limit How many run at a time.
 * @param run The work for one item.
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
      const work: Promise<unknown> = run(item).catch((error) =>
        errors.push(error)
      ).finally(() => running.delete(work));
      running.add(work);
      if (running.size >= limit) await Promise.race(running);
    }
  } finally {
    await Promise.all(running);
  }
  if (errors.length > 0) throw errors[0];
}

/** The whole numbers from `first` up to, and without, `end`. */
export function* numbersBetween(first: number, end: number): Generator<number> {
  for (let number = first; number < end; number++) yield number;
}
