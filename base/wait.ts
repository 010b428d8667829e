/**
 * Waiting with a timeout, for a promise, a condition or a wake-up. Everything here takes a {@linkcode Clock}, so it
 * also runs in virtual time, and removes its timers and listeners when the wait ends.
 *
 * @module
 */
import type { Clock, Timer } from "./clock.ts";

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
    if (holds()) return true;
    return await withTimeout(promise, limits) !== null;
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
  const cancel = onTimeoutOrAbort(limits, () => result.resolve(null));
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
  const cancel = onTimeoutOrAbort({ clock, timeoutMs, signal: parent }, () => {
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
  return new Promise((resolve) => onTimeoutOrAbort({ clock, timeoutMs: delayMs, signal }, resolve));
}

/**
 * Calls `run` once, at the timeout or the abort; synchronously if the signal has already aborted. Returns a function
 * that cancels the call. The listener is always removed, because the signal may be long-lived.
 */
function onTimeoutOrAbort({ clock, timeoutMs, signal }: WaitLimits, run: () => void): () => void {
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

/** An abort signal with a resettable timeout. It also aborts with `parent`. Disposing of it does not abort it. */
export class Watchdog implements Disposable {
  readonly #controller = new AbortController();
  readonly signal: AbortSignal = this.#controller.signal;
  readonly #onParentAbort = (): void => this.#controller.abort(this.parent?.reason);
  #timer: Timer | null = null;

  constructor(private readonly clock: Clock, private readonly parent: AbortSignal | undefined) {
    parent?.addEventListener("abort", this.#onParentAbort);
    if (parent?.aborted) this.#onParentAbort();
  }

  /** Starts or restarts the timeout. `why` becomes the message of the abort reason. */
  arm(timeoutMs: number, why = "Timed out"): void {
    this.disarm();
    this.#timer = this.clock.after(timeoutMs, () => this.abort(why));
  }

  disarm(): void {
    this.#timer?.cancel();
  }

  abort(why: string): void {
    this.#controller.abort(new Error(why));
  }

  [Symbol.dispose](): void {
    this.disarm();
    this.parent?.removeEventListener("abort", this.#onParentAbort);
  }
}

/** Lets one loop sleep until it has work. A wake-up that arrives while the loop is busy is not lost. */
export class Waker {
  #isWoken = false;
  #endSleep: (() => void) | null = null;

  constructor(private readonly clock: Clock) {}

  /** Ends the current sleep. If the loop is awake, its next sleep returns at once. Bound, to serve as a listener. */
  readonly wake = (): void => {
    this.#isWoken = true;
    this.#endSleep?.();
  };

  /** Resolves at the next wake, or after the timeout if there is one. Calls must not overlap. */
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

  /** Discards a pending wake-up. Call it before a round of work that sees the effect of all earlier events. */
  reset(): void {
    this.#isWoken = false;
  }

  isSleeping(): boolean {
    return this.#endSleep !== null;
  }
}
