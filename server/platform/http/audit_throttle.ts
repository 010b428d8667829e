/**
 * Keeps polling clients and unauthenticated floods from filling the audit log. Both limits use fixed time windows.
 *
 * @module
 */

/** How many calls without a valid token are logged in a second: anybody can make them. */
const MAX_ANONYMOUS_PER_S = 10;
/** A read that is repeated, as when the web UI follows a log, is logged once in this time. */
const REPEATED_READ_MS = 60_000;

/** Decides which frequent calls are logged. Each decision also counts the call. */
export class AuditThrottle {
  #reads = { seen: new Set<string>(), untilMs: -Infinity };
  #anonymous = { admitted: 0, untilMs: -Infinity };
  #skippedCount = 0;

  /** Records a read, and returns whether the current window already had one with that key. */
  isRepeatedRead(key: string, nowMs: number): boolean {
    if (nowMs >= this.#reads.untilMs) this.#reads = { seen: new Set(), untilMs: nowMs + REPEATED_READ_MS };
    if (this.#reads.seen.has(key)) return true;
    this.#reads.seen.add(key);
    return false;
  }

  /** Records a call without a valid token, and returns whether it is within the rate limit. */
  admitAnonymous(nowMs: number): boolean {
    if (nowMs >= this.#anonymous.untilMs) this.#anonymous = { admitted: 0, untilMs: nowMs + 1000 };
    if (this.#anonymous.admitted >= MAX_ANONYMOUS_PER_S) {
      this.#skippedCount += 1;
      return false;
    }
    this.#anonymous.admitted += 1;
    return true;
  }

  /** Returns how many anonymous calls were over the limit, and resets that count. */
  takeSkippedCount(): number {
    const count = this.#skippedCount;
    this.#skippedCount = 0;
    return count;
  }
}
