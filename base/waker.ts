import type { Clock } from "./clock.ts";

/** Wakes one loop that sleeps. */
export interface Waker {
  /** Ends the current sleep. If the loop is awake, its next sleep returns at once. */
  wake(): void;
  /** Resolves at the next wake, or after the timeout if there is one. */
  sleep(timeoutMs?: number): Promise<void>;
  isSleeping(): boolean;
}

/**
 * Creates a waker.
 *
 * @param clock The time source.
 */
export function createWaker(clock: Clock): Waker {
  let isWoken = false;
  let endSleep: (() => void) | null = null;
  return {
    wake(): void {
      isWoken = true;
      endSleep?.();
    },
    async sleep(timeoutMs): Promise<void> {
      if (!isWoken) {
        const { promise, resolve } = Promise.withResolvers<void>();
        const timer = timeoutMs === undefined
          ? null
          : clock.after(timeoutMs, resolve);
        endSleep = resolve;
        await promise;
        endSleep = null;
        timer?.cancel();
      }
      isWoken = false;
    },
    isSleeping: () => endSleep !== null,
  };
}
