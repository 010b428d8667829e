import { type Clock, systemClock } from "../../../../base/mod.ts";

const LONGEST_PAUSE_MS = 1000;

/** A clock that skips the pauses between tries, and reaches a time limit only when told. */
export interface SkippingClock extends Clock {
  /** Fires the waiting timers that were set for at most this long. */
  expire(upToMs: number): void;
}

/** Creates a clock with which the speed of the machine decides nothing. */
export function createSkippingClock(): SkippingClock {
  const real = systemClock();
  const timers = new Set<{ delayMs: number; run: () => void }>();
  return {
    nowMs: real.nowMs,
    after: (delayMs, run) => {
      if (delayMs <= LONGEST_PAUSE_MS) return real.after(0, run);
      const timer = { delayMs, run };
      timers.add(timer);
      return { cancel: () => timers.delete(timer) };
    },
    expire: (upToMs) => {
      for (const timer of [...timers]) {
        if (timer.delayMs <= upToMs && timers.delete(timer)) timer.run();
      }
    },
  };
}
