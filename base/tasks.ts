/** A set of background promises that their owner awaits at shutdown. */
export interface Tasks {
  /** Tracks a promise. A rejection is a bug, so it stays unhandled. */
  own(task: Promise<void>): void;
  /** Returns the number of running tasks. */
  count(): number;
  /** Resolves when all have ended. */
  settled(): Promise<void>;
}

/**
 * Creates an empty task set.
 *
 * @returns The set.
 */
export function createTasks(): Tasks {
  const running = new Set<Promise<void>>();
  return {
    own: (task) => {
      const owned = task.finally(() => running.delete(owned));
      running.add(owned);
    },
    count: () => running.size,
    settled: async () => {
      while (running.size > 0) await Promise.all(running);
    },
  };
}
