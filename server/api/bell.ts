/** Wakes one waiter. A wake-up without a waiter is kept for the next one. */
export interface Bell {
  readonly ring: () => void;
  /** Resolves once there has been a wake-up since the previous wait. */
  rung(): Promise<void>;
}

/** Creates a {@linkcode Bell}. */
export function createBell(): Bell {
  let next = Promise.withResolvers<void>();
  return {
    ring: () => next.resolve(),
    rung: async () => {
      await next.promise;
      next = Promise.withResolvers<void>();
    },
  };
}
