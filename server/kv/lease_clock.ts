import { MAX_TICK_MS } from "./store.ts";

/** The interval between ticks. It is well below the maximum of one tick, so that little time goes uncounted. */
export const TICK_INTERVAL_MS = 500;

/** The dependencies of the lease clock. */
export interface LeaseClockOptions {
  /** This node's monotonic time. */
  readonly nowMs: () => number;
  /** Whether this node is the leader and leases exist. */
  readonly isNeeded: () => boolean;
  /** The replicated clock, as applied here. */
  readonly clockMs: () => number;
  /** Commits a tick. Fails if this node is not the leader. */
  readonly tick: (fromMs: number, byMs: number) => Promise<void>;
}

/**
 * Advances the replicated lease clock while this node is the leader. The leader measures the time since it read the
 * clock, then commits a compare-and-set. A tick from a stale value does nothing, so two leaders never count the same
 * interval twice.
 *
 * @param parts The dependencies.
 * @returns To be called every {@linkcode TICK_INTERVAL_MS}; one call at a time.
 */
export function createLeaseClock(
  parts: LeaseClockOptions,
): () => Promise<void> {
  let begun: { readonly fromMs: number; readonly atMs: number } | null = null;

  // Read the replicated clock first: the measured interval must not start before that read.
  const begin = (): void => {
    const fromMs = parts.clockMs();
    begun = { fromMs, atMs: parts.nowMs() };
  };

  return async () => {
    if (!parts.isNeeded()) {
      begun = null;
      return;
    }
    if (begun && begun.fromMs === parts.clockMs()) {
      const passedMs = Math.floor(parts.nowMs() - begun.atMs);
      const byMs = Math.min(passedMs, MAX_TICK_MS);
      if (byMs > 0) await parts.tick(begun.fromMs, byMs);
    }
    begin();
  };
}
