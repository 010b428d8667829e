import type { CopyProgress, CopySource } from "../policy/mod.ts";

/** An earlier estimate would mostly measure the start. */
const ESTIMATE_AFTER_MS = 3000;
/** How long a backup target may be slower than the WAL grows. Within these bounds, as long as it has been faster. */
const PATIENCE = { minMs: 30_000, maxMs: 900_000 };

/** How far a copy from one source is. Its total may grow, so the time left follows from how fast the rest shrinks. */
export class Progress {
  #first: { readonly leftBytes: number; readonly atMs: number } | null = null;
  #report: CopyProgress;

  constructor(source: CopySource) {
    this.#report = { source, doneBytes: 0, totalBytes: 0, leftMs: null };
  }

  get report(): CopyProgress {
    return this.#report;
  }

  record(doneBytes: number, totalBytes: number, nowMs: number): void {
    const leftBytes = Math.max(0, totalBytes - doneBytes);
    const first = this.#first ??= { leftBytes, atMs: nowMs };
    const [gainedBytes, elapsedMs] = [first.leftBytes - leftBytes, nowMs - first.atMs];
    const isKnown = gainedBytes > 0 && elapsedMs >= ESTIMATE_AFTER_MS;
    const leftMs = isKnown ? Math.round(elapsedMs * leftBytes / gainedBytes) : null;
    this.#report = { source: this.#report.source, doneBytes, totalBytes, leftMs };
  }
}

/** What a backup target has given in a span of time, and the WAL that the primary has written meanwhile. */
export interface PaceSample {
  readonly fetchedBytes: number;
  readonly writtenBytes: number;
  readonly ms: number;
}

/**
 * Tells whether a copy from the backup target would never catch up. The target is behind while it gives nothing, and
 * until it has made up for the WAL that was written meanwhile.
 */
export class Pace {
  #owedBytes = 0;
  #aheadMs = 0;
  #behindMs = 0;

  record({ fetchedBytes, writtenBytes, ms }: PaceSample): void {
    this.#owedBytes = Math.max(0, this.#owedBytes + writtenBytes - fetchedBytes);
    const isAhead = fetchedBytes > 0 && this.#owedBytes === 0;
    if (isAhead) this.#aheadMs += ms;
    this.#behindMs = isAhead ? 0 : this.#behindMs + ms;
  }

  get isTooSlow(): boolean {
    return this.#behindMs >= Math.min(Math.max(PATIENCE.minMs, this.#aheadMs), PATIENCE.maxMs);
  }
}
