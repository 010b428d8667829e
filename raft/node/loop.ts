/**
 * Schedules the driver's turns on the event loop: at once when idle, for latency, and in batches under load.
 *
 * A turn is one call of `Driver.run`, which processes all inputs queued so far.
 *
 * @module
 */
import type { Clock, Timer } from "../../base/mod.ts";
import type { Driver } from "./driver.ts";

/**
 * This many turns per `WINDOW_MS` run as microtasks, so that a single caller has no delay. Under load a turn waits
 * until all pending I/O is read; its inputs then share one write and one message per member.
 */
const MAX_MICROTASK_TURNS = 6;
const WINDOW_MS = 1;

/** Runs a driver's turns on request and at its deadlines. */
export class DriverLoop {
  #isScheduled = false;
  #immediate: ReturnType<typeof setImmediate> | undefined;
  #timer: Timer | undefined;
  /** When `#timer` fires; Infinity if none is set. */
  #timerAtMs = Infinity;
  #windowStartMs = -Infinity;
  #turnsInWindow = 0;

  constructor(private readonly clock: Clock, private readonly driver: Driver) {}

  /** Schedules a turn, unless one is scheduled already. */
  wake(): void {
    if (this.#isScheduled || this.driver.stopped) return;
    this.#isScheduled = true;

    const nowMs = this.clock.nowMs();
    if (nowMs - this.#windowStartMs >= WINDOW_MS) {
      this.#windowStartMs = nowMs;
      this.#turnsInWindow = 0;
    }
    this.#turnsInWindow += 1;
    if (this.#turnsInWindow <= MAX_MICROTASK_TURNS) return queueMicrotask(this.#turn);
    // setImmediate, because even a timer of 0 ms takes a millisecond or two.
    this.#immediate = setImmediate(this.#turn);
  }

  /** Cancels the timers. Stop the driver first: a turn that is queued as a microtask cannot be cancelled. */
  stop(): void {
    this.#timer?.cancel();
    clearImmediate(this.#immediate);
  }

  readonly #turn = (): void => {
    this.#isScheduled = false;
    this.driver.run();
    this.#armTimer();
  };

  /** Sets the timer for the driver's next deadline. An earlier timer is kept, to avoid resetting it on every turn. */
  #armTimer(): void {
    const atMs = this.driver.wakeAtMs;
    if (this.driver.stopped || atMs >= this.#timerAtMs) return;
    this.#timer?.cancel();
    this.#timerAtMs = atMs;
    // Rounded up: a timer that is early would find nothing due.
    const delayMs = Math.max(0, Math.ceil(atMs - this.clock.nowMs()));
    this.#timer = this.clock.after(delayMs, () => this.#onTimer());
  }

  #onTimer(): void {
    this.#timerAtMs = Infinity;
    // The deadline may have moved since the timer was set; under load it usually has.
    if (this.driver.wakeAtMs > this.clock.nowMs()) this.#armTimer();
    else this.#turn();
  }
}
