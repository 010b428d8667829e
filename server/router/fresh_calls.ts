/**
 * Coalesces the queries for backends that wait for standbys. A cache would not do: a result from before a cancel
 * request arrived could miss a wait that has just begun.
 *
 * @module
 */
import { type Clock, Mutex, pause } from "../../base/mod.ts";

/** Clients can send any number of cancel requests, so the queries for waiting backends are this far apart. */
export const WAITERS_INTERVAL_MS = 20;

/** Lets callers share a call that starts after they have asked. One runs at a time, at most one in each interval. */
export function shareFreshCalls<T>(call: () => Promise<T>, clock: Clock, intervalMs = 0): () => Promise<T> {
  const mutex = new Mutex();
  let next: Promise<T> | null = null;
  let dueMs = -Infinity;

  async function callWhenDue(): Promise<T> {
    if (dueMs > clock.nowMs()) await pause(clock, dueMs - clock.nowMs());
    // From here on, a new caller needs a new call.
    next = null;
    dueMs = clock.nowMs() + intervalMs;
    return call();
  }

  return () => {
    next ??= mutex.run(callWhenDue);
    return next;
  };
}
