/**
 * Limits how many bytes per second concurrent tasks process together.
 *
 * @module
 */
import type { Clock } from "./clock.ts";
import { Mutex } from "./scope.ts";
import { pause } from "./wait.ts";

/** After a stall, the limit allows a burst of this length. */
const MAX_BURST_MS = 1000;
/** A waiting task notices a changed limit within this time. */
const RECHECK_MS = 1000;

/** Admits portions of work in the order of their arrival. */
export class RateLimiter {
  readonly #queue = new Mutex();
  /** The portion that was admitted last. The next one is due when this one has used up its time. */
  #last: { readonly atMs: number; readonly bytes: number } | null = null;

  /** `bytesPerSecond` is read at each use, and returns 0 for no limit. */
  constructor(private readonly clock: Clock, private readonly bytesPerSecond: () => number) {}

  /** Waits until a portion of this size may begin. Throws if the signal aborts first. */
  admit(bytes: number, signal: AbortSignal): Promise<void> {
    return this.#queue.run(async () => {
      while (true) {
        signal.throwIfAborted();
        const nowMs = this.clock.nowMs();
        const dueAtMs = this.#dueAtMs(nowMs);
        if (dueAtMs <= nowMs) {
          this.#last = { atMs: Math.max(dueAtMs, nowMs - MAX_BURST_MS), bytes };
          return;
        }
        await pause(this.clock, Math.min(dueAtMs - nowMs, RECHECK_MS), signal);
      }
    });
  }

  #dueAtMs(nowMs: number): number {
    const rate = this.bytesPerSecond();
    return rate === 0 || this.#last === null ? nowMs : this.#last.atMs + 1000 * this.#last.bytes / rate;
  }
}
