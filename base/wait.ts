import type { Clock, Timer } from "./clock.ts";
import { Mutex, type Scope } from "./scope.ts";
import { SequenceMap } from "./sequence_map.ts";

/** A timer may run a fraction of a millisecond early. */
const EARLY_MS = 1;

export interface WaitLimits {
  readonly clock: Clock;
  readonly timeoutMs: number;
  /** Ends the wait early, with the same result as the timeout. */
  readonly signal?: AbortSignal | undefined;
}

/**
 * Waits until `holds()`, which is checked at once and after each change. Returns false at the timeout. `onChange`
 * subscribes a listener, and returns the function that unsubscribes it.
 */
export async function waitForChange(
  onChange: (listener: () => void) => () => void,
  holds: () => boolean,
  limits: WaitLimits,
): Promise<boolean> {
  const { promise, resolve } = Promise.withResolvers<void>();
  const unsubscribe = onChange(() => {
    if (holds()) resolve();
  });
  try {
    return holds() || await withTimeout(promise, limits) !== null;
  } finally {
    unsubscribe();
  }
}

/** Calls `read`, at least once, until it returns non-null or throws. Returns null at the timeout. */
export async function pollUntil<T>(
  read: () => T | null | Promise<T | null>,
  { clock, timeoutMs, everyMs, signal }: WaitLimits & { readonly everyMs: number },
): Promise<T | null> {
  const deadlineMs = clock.nowMs() + timeoutMs;
  do {
    const value = await read();
    if (value !== null || clock.nowMs() >= deadlineMs) return value;
    await pause(clock, everyMs, signal);
  } while (!signal?.aborted);
  return null;
}

/** Waits for a promise. Returns null at the timeout; the promise then keeps running, and its result is dropped. */
export async function withTimeout<T>(promise: Promise<T>, limits: WaitLimits): Promise<{ readonly value: T } | null> {
  const result = Promise.withResolvers<{ readonly value: T } | null>();
  promise.then((value) => result.resolve({ value }), result.reject);
  const cancel = atLimit(limits, () => result.resolve(null));
  try {
    return await result.promise;
  } finally {
    cancel();
  }
}

/** Runs an operation with a signal that aborts at the timeout or with `parent`. `run` must honour the signal. */
export async function withDeadline<T>(
  clock: Clock,
  timeoutMs: number,
  parent: AbortSignal | undefined,
  run: (signal: AbortSignal) => Promise<T>,
): Promise<T> {
  const controller = new AbortController();
  const cancel = atLimit({ clock, timeoutMs, signal: parent }, () => {
    const message = `Timed out after ${Math.round(timeoutMs)} ms`;
    controller.abort(parent?.aborted ? parent.reason : new DOMException(message, "TimeoutError"));
  });
  try {
    return await run(controller.signal);
  } finally {
    cancel();
  }
}

/** Sleeps. An abort ends the sleep at once, without an error. */
export function pause(clock: Clock, delayMs: number, signal?: AbortSignal): Promise<void> {
  return new Promise((resolve) => atLimit({ clock, timeoutMs: delayMs, signal }, resolve));
}

/** Calls `run` once, at the timeout or the abort. Removes its listener, because the signal may be long-lived. */
function atLimit({ clock, timeoutMs, signal }: WaitLimits, run: () => void): () => void {
  const cancel = (): void => {
    timer.cancel();
    signal?.removeEventListener("abort", end);
  };
  const end = (): void => {
    cancel();
    run();
  };
  const timer = clock.after(timeoutMs, end);
  signal?.addEventListener("abort", end);
  if (signal?.aborted) end();
  return cancel;
}

/** An abort signal with a resettable timeout. */
export class Watchdog implements Disposable {
  readonly #abort = new AbortController();
  readonly signal: AbortSignal = this.#abort.signal;
  readonly #follow = (): void => this.#abort.abort(this.parent?.reason);
  #timer: Timer | null = null;

  constructor(private readonly clock: Clock, private readonly parent: AbortSignal | undefined) {
    parent?.addEventListener("abort", this.#follow);
    if (parent?.aborted) this.#follow();
  }

  arm(timeoutMs: number, why = "Timed out"): void {
    this.disarm();
    this.#timer = this.clock.after(timeoutMs, () => this.abort(why));
  }

  disarm(): void {
    this.#timer?.cancel();
  }

  abort(why: string): void {
    this.#abort.abort(new Error(why));
  }

  [Symbol.dispose](): void {
    this.disarm();
    this.parent?.removeEventListener("abort", this.#follow);
  }
}

/** Wakes one loop that sleeps. */
export class Waker {
  #isWoken = false;
  #endSleep: (() => void) | null = null;

  constructor(private readonly clock: Clock) {}

  /** Ends the current sleep. If the loop is awake, its next sleep returns at once. Bound, to serve as a listener. */
  readonly wake = (): void => {
    this.#isWoken = true;
    this.#endSleep?.();
  };

  /** Resolves at the next wake, or after the timeout if there is one. */
  async sleep(timeoutMs?: number): Promise<void> {
    if (!this.#isWoken) {
      const { promise, resolve } = Promise.withResolvers<void>();
      const timer = timeoutMs === undefined ? null : this.clock.after(timeoutMs, resolve);
      this.#endSleep = resolve;
      await promise;
      this.#endSleep = null;
      timer?.cancel();
    }
    this.#isWoken = false;
  }

  isSleeping(): boolean {
    return this.#endSleep !== null;
  }
}

/**
 * Exponential backoff: `firstMs` after the first failure, doubled for each further one, up to `maxMs`.
 *
 * @example Usage
 * ```ts
 * import { assertEquals } from "@std/assert";
 * import { backoffMs } from "./wait.ts";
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
 * Returns the delay until the next multiple of a period.
 *
 * Waking an idle process costs more than most periodic tasks do. So every task runs at multiples of its period, and
 * tasks whose periods divide each other share a wake-up.
 *
 * @returns A positive delay of at most one period plus `EARLY_MS`.
 *
 * @example Usage
 * ```ts
 * import { delayToNextTick } from "./wait.ts";
 *
 * if (delayToNextTick(1020, 250) !== 230) throw new Error("1250 is next");
 * if (delayToNextTick(1249.5, 250) !== 250.5) throw new Error("1250 has been");
 * ```
 */
export function delayToNextTick(nowMs: number, periodMs: number): number {
  const begun = Math.floor((nowMs + EARLY_MS) / periodMs);
  return (begun + 1) * periodMs - nowMs;
}

/** Calls `run` at each multiple of the period, until the timer is cancelled. */
export function every(clock: Clock, periodMs: number, run: () => void): Timer {
  let timer = arm();

  function arm(): Timer {
    return clock.after(delayToNextTick(clock.nowMs(), periodMs), () => {
      timer = arm();
      run();
    });
  }

  return { cancel: () => timer.cancel() };
}

/**
 * Caches the result of a costly function for `forMs`, and lets concurrent callers share one run. A failure is cached
 * too, so that callers can't hammer what fails.
 *
 * @example Usage
 * ```ts
 * import { shareResult } from "./wait.ts";
 *
 * let runs = 0;
 * const count = shareResult(() => Promise.resolve(++runs), { nowMs: () => 0, forMs: 1000 });
 * await count();
 * if (await count() !== 1) throw new Error("The first result is reused");
 * ```
 */
export function shareResult<T>(
  run: () => Promise<T>,
  { nowMs, forMs }: { readonly nowMs: () => number; readonly forMs: number },
): () => Promise<T> {
  let result: Promise<T> | null = null;
  let dueAtMs = 0;
  return () => {
    if (result !== null && nowMs() < dueAtMs) return result;
    dueAtMs = Infinity;
    result = run().finally(() => dueAtMs = nowMs() + forMs);
    return result;
  };
}

/**
 * Runs `run` for each item, at most `limit` at a time, and pulls items lazily. After a failure it starts no more, and
 * rejects once the running ones have settled.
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
      const work: Promise<unknown> = run(item).catch((error) => errors.push(error)).finally(() => running.delete(work));
      running.add(work);
      if (running.size >= limit) await Promise.race(running);
    }
  } finally {
    await Promise.all(running);
  }
  if (errors.length > 0) throw errors[0];
}

/** The integers in [first, end). */
export function* numbersBetween(first: number, end: number): Generator<number> {
  for (let number = first; number < end; number++) yield number;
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

  /** Starts a deadline. `expire` is called once, unless `met` is called first. */
  begin(expire: () => void): { readonly met: () => void } {
    const number = this.#next++;
    if (!this.#isStopped) {
      this.#pending.set(number, { endsAtMs: this.clock.nowMs() + this.timeoutMs, expire });
      this.#timer ??= this.clock.after(this.timeoutMs, () => this.#expireOverdue());
    }
    return { met: () => this.#pending.delete(number) };
  }

  /** Cancels the timer and all pending deadlines. */
  stop(): void {
    this.#isStopped = true;
    this.#timer?.cancel();
    this.#pending.dropBelow(this.#next);
  }

  #expireOverdue(): void {
    const nowMs = this.clock.nowMs();
    for (const [number, { endsAtMs, expire }] of this.#pending) {
      if (endsAtMs > nowMs) {
        this.#timer = this.clock.after(Math.ceil(endsAtMs - nowMs), () => this.#expireOverdue());
        return;
      }
      this.#pending.delete(number);
      expire();
    }
    this.#timer = null;
  }
}

/** Runs delayed tasks one at a time, and none once the scope is aborted. A task must not reject. */
export class TaskQueue {
  readonly #timers = new Map<() => Promise<void>, Timer>();
  readonly #turns = new Mutex();

  constructor(private readonly clock: Clock, private readonly scope: Scope) {
    scope.onAbort(() => this.#timers.forEach((timer) => timer.cancel()));
  }

  /** Does nothing if the task's timer is set already. */
  after(delayMs: number, task: () => Promise<void>): void {
    if (this.scope.signal.aborted || this.#timers.has(task)) return;
    const timer = this.clock.after(delayMs, () => {
      this.#timers.delete(task);
      this.scope.spawn((signal) => this.#turns.run(() => signal.aborted ? Promise.resolve() : task()));
    });
    this.#timers.set(task, timer);
  }
}
