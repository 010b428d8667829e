/**
 * Schedules the driver's turns on the event loop: at once when idle, for latency, and in batches under load.
 *
 * @module
 */
import type { Clock, Timer } from "../../base/mod.ts";
import type { Driver } from "./driver.ts";

/**
 * This many turns per `WINDOW_MS` run immediately, so that a single caller has no delay. Under load a turn waits until
 * all pending I/O is read; its inputs then share one write and one message per member.
 */
const QUIET_TURNS = 6;
const WINDOW_MS = 1;

/** Runs a driver's turns on request and at its deadlines. */
export class Loop {
  #isScheduled = false;
  #immediate: ReturnType<typeof setImmediate> | undefined;
  #timer: Timer | undefined;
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
    if (this.#turnsInWindow <= QUIET_TURNS) return queueMicrotask(this.#turn);
    // setImmediate, because even a timer of 0 ms takes a millisecond or two.
    this.#immediate = setImmediate(this.#turn);
  }

  stop(): void {
    this.#timer?.cancel();
    clearImmediate(this.#immediate);
  }

  readonly #turn = (): void => {
    this.#isScheduled = false;
    this.driver.run();
    this.#arm();
  };

  /** Sets the timer for the driver's next deadline. An earlier timer is kept, to avoid resetting it on every turn. */
  #arm(): void {
    const atMs = this.driver.wakeAtMs;
    if (this.driver.stopped || atMs >= this.#timerAtMs) return;
    this.#timer?.cancel();
    this.#timerAtMs = atMs;
    // Rounded up: a timer that is early would find nothing due.
    this.#timer = this.clock.after(Math.max(0, Math.ceil(atMs - this.clock.nowMs())), () => {
      this.#timerAtMs = Infinity;
      // The deadline may have moved since the timer was set; under load it usually has.
      if (this.driver.wakeAtMs > this.clock.nowMs()) this.#arm();
      else this.#turn();
    });
  }
}
