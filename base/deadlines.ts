import type { Clock, Timer } from "./clock.ts";

/** The deadline of one operation, created by {@linkcode Deadlines}. */
export interface Deadline {
  /** Marks the operation as finished, so that the deadline does not expire. */
  met(): void;
}

/** Deadlines that have the same timeout and share one timer. */
export interface Deadlines {
  readonly timeoutMs: number;
  /** Starts a deadline. `expire` is called once, unless the deadline is met first. */
  begin(expire: () => void): Deadline;
  /** Cancels the timer and all pending deadlines. */
  stop(): void;
}

/**
 * Creates a queue of deadlines that are cheap to start and to meet.
 *
 * Setting and clearing a timer for each request takes a tenth of the request's time. Here one timer fires at the
 * oldest deadline, met or not, and expires those that are overdue.
 *
 * @param clock The time source.
 * @param timeoutMs The timeout of each deadline.
 * @returns An empty queue.
 *
 * @example Usage
 * ```ts no-assert
 * import { createDeadlines } from "./deadlines.ts";
 * import { systemClock } from "./clock.ts";
 *
 * const deadlines = createDeadlines(systemClock(), 1000);
 * const deadline = deadlines.begin(() => console.log("too late"));
 * deadline.met();
 * deadlines.stop();
 * ```
 */
export function createDeadlines(clock: Clock, timeoutMs: number): Deadlines {
  const ring = createRing();
  let timer: Timer | null = null;
  let stopped = false;

  function look(): void {
    timer = null;
    const nowMs = clock.nowMs();
    for (let oldest = ring.after; oldest.open !== null; oldest = ring.after) {
      const leftMs = oldest.open.endsAtMs - nowMs;
      if (leftMs > 0) {
        timer = clock.after(Math.ceil(leftMs), look);
        return;
      }
      const { expire } = oldest.open;
      unlink(oldest);
      expire();
    }
  }

  return {
    timeoutMs,
    begin(expire): Deadline {
      if (stopped) return { met: () => {} };
      const link = appendLink(ring, {
        endsAtMs: clock.nowMs() + timeoutMs,
        expire,
      });
      timer ??= clock.after(timeoutMs, look);
      return { met: () => unlink(link) };
    },
    stop(): void {
      stopped = true;
      timer?.cancel();
      timer = null;
      while (ring.after.open !== null) unlink(ring.after);
    },
  };
}

/** A deadline that is not met yet. */
interface PendingDeadline {
  readonly endsAtMs: number;
  readonly expire: () => void;
}

/**
 * Pending deadlines form a circular list with one sentinel link, in order of expiry. A `Set` would have the garbage
 * collection cost that {@linkcode createSequenceMap} describes for maps.
 */
interface Link {
  open: PendingDeadline | null;
  before: Link;
  after: Link;
}

function createRing(): Link {
  const ring = { open: null } as Link;
  ring.before = ring;
  ring.after = ring;
  return ring;
}

function appendLink(ring: Link, open: PendingDeadline): Link {
  const link: Link = { open, before: ring.before, after: ring };
  ring.before.after = link;
  ring.before = link;
  return link;
}

/** Removes a link and clears its pointers, so that a removed link does not keep its successors in memory. */
function unlink(link: Link): void {
  link.before.after = link.after;
  link.after.before = link.before;
  link.before = link;
  link.after = link;
  link.open = null;
}
