/**
 * Schedules work on a {@linkcode Clock}: periodic ticks, retry backoff, batched deadlines and delayed tasks.
 *
 * @module
 */
import type { Clock, Timer } from "./clock.ts";
import { Mutex, type Scope } from "./scope.ts";
import { SequenceMap } from "./sequence_map.ts";

/** A timer may run a fraction of a millisecond early. */
const EARLY_MS = 1;

/**
 * Returns the delay until the next multiple of a period.
 *
 * Waking an idle process costs more than most periodic tasks do. So every task runs at multiples of its period, and
 * tasks whose periods divide each other share a wake-up.
 *
 * @returns A positive delay of at most one period plus `EARLY_MS`.
 *
 * @example Usage
 * ```ts
 * import { assertEquals } from "@std/assert";
 * import { delayToNextTick } from "./timers.ts";
 *
 * assertEquals(delayToNextTick(1020, 250), 230);
 * assertEquals(delayToNextTick(1249.5, 250), 250.5);
 * ```
 */
export function delayToNextTick(nowMs: number, periodMs: number): number {
  const elapsedPeriods = Math.floor((nowMs + EARLY_MS) / periodMs);
  return (elapsedPeriods + 1) * periodMs - nowMs;
}

/** Calls `run` at each multiple of the period, until the timer is cancelled. */
export function every(clock: Clock, periodMs: number, run: () => void): Timer {
  let timer = arm();

  function arm(): Timer {
    return clock.after(delayToNextTick(clock.nowMs(), periodMs), () => {
      // Rearm first, so that `run` can cancel the next tick.
      timer = arm();
      run();
    });
  }

  return { cancel: () => timer.cancel() };
}

/**
 * Exponential backoff: `firstMs` after the first failure, doubled for each further one, up to `maxMs`.
 *
 * @example Usage
 * ```ts
 * import { assertEquals } from "@std/assert";
 * import { backoffMs } from "./timers.ts";
 *
 * const delays = [1, 2, 3, 5000].map((count) => backoffMs(count, { firstMs: 50, maxMs: 150 }));
 * assertEquals(delays, [50, 100, 150, 150]);
 * ```
 */
export function backoffMs(
  failures: number,
  { firstMs, maxMs }: { readonly firstMs: number; readonly maxMs: number },
): number {
  return Math.min(firstMs * 2 ** Math.max(0, failures - 1), maxMs);
}

/**
 * Deadlines that have the same timeout and share one timer.
 *
 * Setting and clearing a timer for each request takes a tenth of the request's time. Here one timer fires at the oldest
 * deadline, met or not, and expires those that are overdue. No timer runs while idle.
 */
export class Deadlines {
  /** In order of expiry. */
  readonly #pending = new SequenceMap<{ readonly endsAtMs: number; readonly expire: () => void }>();
  #next = 0;
  #timer: Timer | null = null;
  #isStopped = false;

  constructor(private readonly clock: Clock, readonly timeoutMs: number) {}

  /** Starts a deadline. `expire` is called once, unless `met` is called first or `stop` has been called. */
  begin(expire: () => void): { readonly met: () => void } {
    const id = this.#next;
    this.#next += 1;
    if (!this.#isStopped) {
      this.#pending.set(id, { endsAtMs: this.clock.nowMs() + this.timeoutMs, expire });
      this.#timer ??= this.clock.after(this.timeoutMs, () => this.#expireOverdue());
    }
    return { met: () => this.#pending.delete(id) };
  }

  /** Cancels the timer and all pending deadlines. */
  stop(): void {
    this.#isStopped = true;
    this.#timer?.cancel();
    this.#pending.dropBelow(this.#next);
  }

  /** `#timer` stays set during the loop, so that an `expire` which begins a deadline does not start a second timer. */
  #expireOverdue(): void {
    const nowMs = this.clock.nowMs();
    for (const [id, { endsAtMs, expire }] of this.#pending) {
      if (endsAtMs > nowMs) {
        this.#timer = this.clock.after(Math.ceil(endsAtMs - nowMs), () => this.#expireOverdue());
        return;
      }
      this.#pending.delete(id);
      expire();
    }
    this.#timer = null;
  }
}

/** Runs delayed tasks one at a time, and none once the scope is aborted. A task must not reject. */
export class TaskQueue {
  readonly #timers = new Map<() => Promise<void>, Timer>();
  readonly #mutex = new Mutex();

  constructor(private readonly clock: Clock, private readonly scope: Scope) {
    scope.onAbort(() => this.#timers.forEach((timer) => timer.cancel()));
  }

  /** Schedules a task, unless the same function object is already scheduled. */
  after(delayMs: number, task: () => Promise<void>): void {
    if (this.scope.signal.aborted || this.#timers.has(task)) return;
    const timer = this.clock.after(delayMs, () => {
      this.#timers.delete(task);
      this.scope.spawn((signal) => this.#mutex.run(() => signal.aborted ? Promise.resolve() : task()));
    });
    this.#timers.set(task, timer);
  }
}
