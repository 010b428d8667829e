import type { Clock } from "./clock.ts";

/** The limits of a wait. */
export interface WaitLimits {
  readonly clock: Clock;
  readonly timeoutMs: number;
  /** Ends the wait early, with the same result as the timeout. */
  readonly signal?: AbortSignal | undefined;
}

/**
 * Waits until a condition holds. The condition is checked at once, and again after each change.
 *
 * @param onChange Subscribes to changes, and returns a function that unsubscribes.
 * @param holds The condition.
 * @param limits How long to wait.
 * @returns Whether the condition held in time.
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

/**
 * Calls `read` until it returns something other than null. It is called at least once.
 *
 * @param read Returns the awaited value, or null. An error ends the wait.
 * @param limits How long to wait, and the pause between two calls.
 * @returns The value, or null at the timeout.
 */
export async function pollUntil<T>(
  read: () => T | null | Promise<T | null>,
  { clock, timeoutMs, everyMs, signal }: WaitLimits & {
    readonly everyMs: number;
  },
): Promise<T | null> {
  const deadlineMs = clock.nowMs() + timeoutMs;
  do {
    const value = await read();
    if (value !== null || clock.nowMs() >= deadlineMs) return value;
    await pause(clock, everyMs, signal);
  } while (!signal?.aborted);
  return null;
}

/**
 * Waits for a promise, but not for ever. The promise keeps running after the timeout, and its result is dropped.
 *
 * @param promise The promise. A rejection before the timeout is passed on.
 * @param limits How long to wait.
 * @returns The promise's value in an object, or null at the timeout.
 */
export async function withTimeout<T>(
  promise: Promise<T>,
  limits: WaitLimits,
): Promise<{ readonly value: T } | null> {
  const result = Promise.withResolvers<{ readonly value: T } | null>();
  promise.then((value) => result.resolve({ value }), result.reject);
  const cancel = atLimit(limits, () => result.resolve(null));
  try {
    return await result.promise;
  } finally {
    cancel();
  }
}

/**
 * Runs an operation with a signal that aborts at a deadline or when the owner stops.
 *
 * @param clock The time source.
 * @param timeoutMs How long the operation may take.
 * @param parent Aborted when the owner stops.
 * @param run The operation; it must honour the signal.
 * @returns The result of `run`.
 */
export async function withDeadline<T>(
  clock: Clock,
  timeoutMs: number,
  parent: AbortSignal | undefined,
  run: (signal: AbortSignal) => Promise<T>,
): Promise<T> {
  const controller = new AbortController();
  const cancel = atLimit({ clock, timeoutMs, signal: parent }, () => {
    const message = `Timed out after ${timeoutMs} ms`;
    controller.abort(
      parent?.aborted
        ? parent.reason
        : new DOMException(message, "TimeoutError"),
    );
  });
  try {
    return await run(controller.signal);
  } finally {
    cancel();
  }
}

/**
 * Waits for a time.
 *
 * @param clock The time source.
 * @param delayMs How long to wait.
 * @param signal Ends the wait at once, without an error.
 */
export function pause(
  clock: Clock,
  delayMs: number,
  signal?: AbortSignal,
): Promise<void> {
  return new Promise((resolve) =>
    atLimit({ clock, timeoutMs: delayMs, signal }, resolve)
  );
}

/** Calls `run` once at the timeout or the abort. Leaves no listener on the signal, which may live long. */
function atLimit(
  { clock, timeoutMs, signal }: WaitLimits,
  run: () => void,
): () => void {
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
