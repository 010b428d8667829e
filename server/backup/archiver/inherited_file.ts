/**
 * The retry state of a WAL or history file that a former primary may not have archived (see `archive_command.ts`).
 *
 * PostgreSQL does not report the result of `archive_command` for a given file. A rejection has to be inferred from
 * the counters in `pg_stat_archiver`.
 *
 * @module
 */

const RETRY_MS = { rejected: 60_000, missing: 5000 };
const MAX_REJECTIONS = 3;
/** How long the other nodes are searched for a missing file. */
const MISSING_WAIT_MS = 300_000;

/** The counters of `pg_stat_archiver`, and the archiver's process ID. */
export interface ArchiverStats {
  readonly archived: number;
  readonly failed: number;
  readonly lastFailed: string | null;
  readonly pid: number | null;
}

type QueueState =
  | { readonly kind: "waiting" }
  /** The file is marked as ready. `failedBefore` is the archiver's failure count at that time. */
  | { readonly kind: "queued"; readonly failedBefore: number };

/**
 * Decides when a file is queued again, and when to give up on it. It does no I/O.
 *
 * ```text
 * waiting --markQueued----> queued
 * queued  --markDequeued--> waiting
 * queued  --markRejected--> waiting, with a delay; gives up after MAX_REJECTIONS
 * waiting --markMissing---> waiting, with a delay; gives up after MISSING_WAIT_MS
 * ```
 */
export class InheritedFile {
  #state: QueueState = { kind: "waiting" };
  #dueMs = 0;
  /** The archiver's success count at the last rejection. Null before that, and after the file was missing. */
  #archivedAtRejection: number | null = null;
  #rejections = 0;
  #missingSinceMs: number | null = null;

  /** @param segment Null for a history file. */
  constructor(readonly name: string, readonly segment: number | null) {}

  get isQueued(): boolean {
    return this.#state.kind === "queued";
  }

  /** The time of the next attempt. */
  get dueMs(): number {
    return this.#dueMs;
  }

  /** Whether to queue a waiting file now. A rejected one is retried early once the command is known to work. */
  isDue(stats: ArchiverStats, nowMs: number): boolean {
    return this.#dueMs <= nowMs || this.#hasCommandWorkedSinceRejection(stats);
  }

  /** Whether the command has failed on this file since it was queued. */
  isRejected({ lastFailed, failed }: ArchiverStats): boolean {
    // `lastFailed` may be left over from an earlier attempt, so the failure count must have changed too.
    return this.#state.kind === "queued" && lastFailed === this.name && failed !== this.#state.failedBefore;
  }

  /** Records that the file has a `.ready` file, whoever wrote it. */
  markQueued({ failed }: ArchiverStats): void {
    if (!this.isQueued) this.#state = { kind: "queued", failedBefore: failed };
  }

  /** Records that the `.ready` file is gone, whether or not the file was archived. */
  markDequeued(): void {
    this.#state = { kind: "waiting" };
  }

  /** Records a rejection. It counts only if the command accepts other files, so that an outage never skips a file. */
  markRejected(stats: ArchiverStats, nowMs: number): "retry" | "give_up" {
    this.markDequeued();
    if (this.#hasCommandWorkedSinceRejection(stats)) this.#rejections += 1;
    this.#archivedAtRejection = stats.archived;
    this.#dueMs = nowMs + RETRY_MS.rejected;
    return this.#rejections < MAX_REJECTIONS ? "retry" : "give_up";
  }

  /** Records that the file is in `pg_wal`. */
  markPresent(): void {
    this.#missingSinceMs = null;
  }

  /** Records that no node could provide the file. */
  markMissing(nowMs: number): "retry" | "give_up" {
    this.#missingSinceMs ??= nowMs;
    this.#archivedAtRejection = null;
    this.#dueMs = nowMs + RETRY_MS.missing;
    return nowMs - this.#missingSinceMs < MISSING_WAIT_MS ? "retry" : "give_up";
  }

  #hasCommandWorkedSinceRejection({ archived }: ArchiverStats): boolean {
    return this.#archivedAtRejection !== null && archived > this.#archivedAtRejection;
  }
}
