import type { Clock, Timer } from "./clock.ts";

/** A timer may run a fraction of a millisecond early. */
const EARLY_MS = 1;

/**
 * Returns the delay until the next multiple of a period.
 *
 * Waking an idle process costs more than most periodic tasks do. So every task runs at multiples of its period, and
 * tasks whose periods divide each other share a wake-up.
 *
 * @param nowMs The time.
 * @param periodMs The period.
 * @returns A positive delay of at most one period plus `EARLY_MS`.
 *
 * @example Usage
 * ```ts
 * import { delayToNextTick } from "./every.ts";
 *
 * if (delayToNextTick(1020, 250) !== 230) throw new Error("1250 is next");
 * if (delayToNextTick(1249.5, 250) !== 250.5) throw new Error("1250 has been");
 * ```
 */
export function delayToNextTick(nowMs: number, periodMs: number): number {
  const begun = Math.floor((nowMs + EARLY_MS) / periodMs);
  return (begun + 1) * periodMs - nowMs;
}

/**
 * Calls a function periodically until the timer is cancelled.
 *
 * @param clock The time source.
 * @param periodMs The period. The first call is at its next multiple.
 * @param run The function to call.
 */
export function every(
  clock: Clock,
  periodMs: number,
  run: () => void,
): Timer {
  let timer = arm();

  function arm(): Timer {
    return clock.after(delayToNextTick(clock.nowMs(), periodMs), () => {
      timer = arm();
      run();
    });
  }

  return { cancel: () => timer.cancel() };
}
