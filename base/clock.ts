/**
 * The clock interface. Code that measures time or sets timers takes a {@linkcode Clock}, so that tests and the
 * simulators can run it in virtual time.
 *
 * @module
 */

/** The handle of a running timer. */
export interface Timer {
  /** Stops the timer; nothing happens when it has already run. */
  cancel(): void;
}

/** Monotonic time and timers. */
export interface Clock {
  /** Returns milliseconds since some fixed moment; never goes back. */
  nowMs(): number;
  /** Runs `run` once, `delayMs` from now at the earliest. */
  after(delayMs: number, run: () => void): Timer;
}

/**
 * Creates the real clock.
 *
 * @returns A clock based on `performance.now()`, which changes of the system time do not affect.
 */
export function systemClock(): Clock {
  return {
    nowMs: () => performance.now(),
    after: (delayMs, run) => {
      const id = setTimeout(run, Math.max(0, delayMs));
      return { cancel: () => clearTimeout(id) };
    },
  };
}
