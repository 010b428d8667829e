/**
 * Waits on the system clock. An instance manages real processes, so unlike the agent it has no injected clock.
 *
 * @module
 */
import { type Clock, pollUntil, systemClock, withTimeout } from "../../../base/mod.ts";

/** The clock of all timeouts in pg/instance. */
export const CLOCK: Clock = systemClock();
/** The default interval at which PostgreSQL is polled. */
export const INSTANCE_POLL_MS = 5;

export interface Timeout {
  readonly timeoutMs: number;
}

/** Calls `read` until it returns something other than null. Returns null at the timeout. */
export function pollFor<T>(
  timeoutMs: number,
  read: () => T | null | Promise<T | null>,
  everyMs = INSTANCE_POLL_MS,
): Promise<T | null> {
  return pollUntil(read, { clock: CLOCK, timeoutMs, everyMs });
}

/** Polls a condition, at least once. Returns whether it became true before the timeout. */
export async function holdsWithin(
  timeoutMs: number,
  holds: () => boolean | Promise<boolean>,
  everyMs?: number,
): Promise<boolean> {
  const result = await pollFor(timeoutMs, async () => await holds() ? true : null, everyMs);
  return result !== null;
}

/** Waits for a promise. Returns null at the timeout. */
export function settleWithin<T>(timeoutMs: number, promise: Promise<T>): Promise<{ readonly value: T } | null> {
  return withTimeout(promise, { clock: CLOCK, timeoutMs });
}
