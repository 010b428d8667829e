import type { Clock } from "./clock.ts";

/**
 * Waits for a delay or until the signal is aborted. Leaves no listener on the signal, which may be long-lived.
 *
 * @param clock The time source.
 * @param delayMs The delay.
 * @param signal Ends the wait at once, without an error.
 */
export function pause(
  clock: Clock,
  delayMs: number,
  signal: AbortSignal,
): Promise<void> {
  if (signal.aborted) return Promise.resolve();
  const { promise, resolve } = Promise.withResolvers<void>();
  const end = (): void => {
    timer.cancel();
    signal.removeEventListener("abort", end);
    resolve();
  };
  const timer = clock.after(delayMs, end);
  signal.addEventListener("abort", end);
  return promise;
}
