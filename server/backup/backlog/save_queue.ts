/**
 * The unarchived segments that have no saved copy yet, and when to copy each of them. The queue does no I/O.
 *
 * @module
 */

/** How long a segment waits before it is copied. Normally it is archived sooner. */
const SAVE_AFTER_MS = 4000;
const RETRY_MISSING_MS = 30_000;

interface QueuedSegment {
  readonly dueMs: number;
  /** No node had the segment at the last attempt. */
  readonly isMissing: boolean;
}

/** Segment numbers, oldest first. */
export class SaveQueue {
  #entries = new Map<number, QueuedSegment>();

  /** Replaces the queue's content. Segments that were already queued keep their due time. */
  replace(segments: readonly number[], nowMs: number): void {
    const added = { dueMs: nowMs + SAVE_AFTER_MS, isMissing: false };
    this.#entries = new Map(segments.map((segment) => [segment, this.#entries.get(segment) ?? added]));
  }

  markSaved(segment: number): void {
    this.#entries.delete(segment);
  }

  /** Postpones a segment that no node could provide. */
  markMissing(segment: number, nowMs: number): void {
    this.#entries.set(segment, { dueMs: nowMs + RETRY_MISSING_MS, isMissing: true });
  }

  all(): number[] {
    return [...this.#entries.keys()];
  }

  due(nowMs: number): number[] {
    return [...this.#entries].filter(([, { dueMs }]) => dueMs <= nowMs).map(([segment]) => segment);
  }

  /** Returns the oldest segment that is not known to be missing, if there is one. */
  oldestAvailable(): number | null {
    for (const [segment, { isMissing }] of this.#entries) {
      if (!isMissing) return segment;
    }
    return null;
  }
}
