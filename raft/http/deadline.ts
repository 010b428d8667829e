import type { Clock } from "../../base/mod.ts";

/**
 * Runs an operation with a signal that aborts at a deadline or when the owner stops.
 *
 * @param clock The time source.
 * @param timeoutMs How long it may take.
 * @param parent Aborted when the owner stops.
 * @param run The operation; it must honour the signal.
 * @returns The result of `run`.
 */
export async function withDeadline<T>(
  clock: Clock,
  timeoutMs: number,
  parent: AbortSignal,
  run: (signal: AbortSignal) => Promise<T>,
): Promise<T> {
  const controller = new AbortController();
  const stop = (): void => controller.abort(parent.reason);
  const timer = clock.after(timeoutMs, () => {
    const message = `Timed out after ${timeoutMs} ms`;
    controller.abort(new DOMException(message, "TimeoutError"));
  });
  if (parent.aborted) stop();
  parent.addEventListener("abort", stop, { once: true });
  try {
    return await run(controller.signal);
  } finally {
    timer.cancel();
    parent.removeEventListener("abort", stop);
  }
}
