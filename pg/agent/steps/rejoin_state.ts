/**
 * What an agent remembers while it brings its data directory onto the primary's history. The plan decides what to do;
 * this state records what is running and what has been tried. It is not durable: losing it only repeats an attempt.
 *
 * The activity changes as follows:
 *
 *     idle, fetching --- job_started ---------------> running
 *     running ---------- job_finished, job_failed --> idle
 *     idle, fetching --- wal_fetched ---------------> fetching
 *     fetching --------- rejoined, archive_failed --> idle
 *
 * Failures are recorded per epoch.
 *
 * @module
 */
import { backoffMs, invariant, type Lsn } from "../../../base/mod.ts";
import type { CatchUp, Epoch, MemberId } from "../../cluster/mod.ts";
import type { Job } from "../../policy/mod.ts";
import { nextProgress, type ProgressSample, type ProgressSamples } from "./progress.ts";

/** The delay before a failed job is retried. */
const RETRY = { firstMs: 100, maxMs: 5000 };
/** The same after a clone that has cost its source a checkpoint, and perhaps a read of all its data. */
const COSTLY_RETRY = { firstMs: 1000, maxMs: 600_000 };

/** A read from the archive that makes no progress counts at least this long, which covers the delay of its retry. */
const MIN_STALLED_READ_MS = 1000;

/** A background job owns the data directory. */
interface Running {
  readonly kind: "running";
  readonly job: Job;
  /** The standby that is being cloned; null for any other source. */
  readonly standby: MemberId | null;
  /** When the job started or last made progress. */
  readonly progressAtMs: number;
  /** Set once a clone has begun to copy. */
  readonly progress: ProgressSamples | null;
}

/** The standby takes WAL from the archive, until it streams (R41). */
interface Fetching {
  readonly kind: "fetching";
  /** Where the first read began. Progress is measured from here. */
  readonly startLsn: Lsn;
  /** Where the last successful read began; 0 before the first. */
  readonly lastLsn: Lsn;
  /** The time spent on reads that have failed, or that have repeated that one. */
  readonly stalledMs: number;
  readonly progress: ProgressSamples | null;
}

/** The jobs that have failed in a row, in one epoch. */
interface FailedJobs {
  readonly epoch: Epoch;
  readonly count: number;
  /** The clones among them, which selects the next source. */
  readonly clones: number;
  /** The clones that had begun to copy. */
  readonly costly: number;
  readonly retryAtMs: number;
  /** The message of the last failure. */
  readonly error?: string;
  /** Whether the last one had copied nothing. */
  readonly couldNotStart?: boolean;
}

/** What is running, what an operator has requested, and what has failed. */
export interface RejoinState {
  readonly activity: { readonly kind: "idle" } | Running | Fetching;
  /** The reinit that an operator has requested. */
  readonly request: { readonly task: number; readonly discards: boolean } | null;
  readonly failed: FailedJobs;
  /** The epoch in which a rewind proved impossible, so that a clone follows; 0 for none. */
  readonly rewindFailed: Epoch;
  /** The epoch in which the archive could not supply missing WAL, so that a clone follows; 0 for none. */
  readonly archiveFailed: Epoch;
  /** Whether data that a clone replaced may still exist. */
  readonly mayHaveOldData: boolean;
  /** The progress of a catch-up, in which a failover candidate copies the WAL that it lacks from another node (R16). */
  readonly caughtUp: { readonly catchUp: CatchUp; readonly lsn: Lsn } | null;
}

/** Events that only a running job can cause. */
type JobEvent =
  | { readonly kind: "clone_began"; readonly standby: MemberId | null }
  | { readonly kind: "clone_progressed"; readonly sample: ProgressSample }
  | { readonly kind: "job_failed"; readonly error: string }
  | { readonly kind: "rewind_progressed" | "rewind_impossible" | "job_finished" };

/** A read from the archive has ended. */
interface WalFetched {
  readonly kind: "wal_fetched";
  readonly fromLsn: Lsn;
  /** Where the upstream's WAL ends. */
  readonly endLsn: Lsn;
  readonly hasFailed: boolean;
  readonly tookMs: number;
}

/** Everything that changes a {@linkcode RejoinState}. */
export type RejoinEvent =
  | JobEvent
  | WalFetched
  | { readonly kind: "job_started"; readonly job: Job }
  | { readonly kind: "reinit_requested"; readonly task: number; readonly discards: boolean }
  | { readonly kind: "archive_failed"; readonly epoch: Epoch }
  | { readonly kind: "caught_up"; readonly catchUp: CatchUp; readonly lsn: Lsn }
  | { readonly kind: "reinit_cancelled" | "rejoined" | "old_data_dropped" };

const IDLE = { kind: "idle" } as const;
const NONE_FAILED: FailedJobs = { epoch: 0, count: 0, clones: 0, costly: 0, retryAtMs: -Infinity };

/** The state after a start of the agent or a finished clone. In both cases, replaced data may still be on disk. */
export const INITIAL_REJOIN_STATE: RejoinState = {
  activity: IDLE,
  request: null,
  failed: NONE_FAILED,
  rewindFailed: 0,
  archiveFailed: 0,
  mayHaveOldData: true,
  caughtUp: null,
};

/**
 * The jobs that have failed in an epoch. Earlier epochs do not count: a new primary is a new source, and may need this
 * node to confirm its first commit (R21).
 */
export function failedJobsIn({ failed }: RejoinState, epoch: Epoch): FailedJobs {
  return failed.epoch === epoch ? failed : NONE_FAILED;
}

/** Holds the current state, which changes only through events. */
export class RejoinTracker {
  #state = INITIAL_REJOIN_STATE;

  constructor(private readonly time: { readonly nowMs: number }) {}

  get state(): RejoinState {
    return this.#state;
  }

  apply(event: RejoinEvent): void {
    this.#state = nextRejoinState(this.#state, event, this.time.nowMs);
  }
}

/** Returns the state after an event. Throws if the event is impossible in this state. */
export function nextRejoinState(state: RejoinState, event: RejoinEvent, nowMs: number): RejoinState {
  const { activity } = state;
  switch (event.kind) {
    case "job_started":
      invariant(activity.kind !== "running", "a job starts while another is running");
      return {
        ...state,
        activity: { kind: "running", job: event.job, standby: null, progressAtMs: nowMs, progress: null },
      };
    case "reinit_requested":
      // Discarding the old data frees disk space, so even the sources that have failed get another chance.
      if (event.discards) return { ...state, request: event, failed: NONE_FAILED };
      // Otherwise only the backoff is skipped, and the clone moves on to the next source.
      return { ...state, request: event, failed: { ...state.failed, costly: 0, retryAtMs: -Infinity } };
    case "reinit_cancelled":
      return { ...state, request: null, failed: NONE_FAILED };
    case "wal_fetched":
      invariant(activity.kind !== "running", "WAL is fetched while a job is running");
      return { ...state, activity: afterFetch(activity.kind === "fetching" ? activity : null, event, nowMs) };
    case "archive_failed":
      return { ...state, activity: IDLE, archiveFailed: event.epoch };
    case "rejoined":
      // The server that a clone is about to replace may still stream.
      return activity.kind === "fetching" ? { ...state, activity: IDLE } : state;
    case "old_data_dropped":
      return { ...state, mayHaveOldData: false };
    case "caught_up":
      return { ...state, caughtUp: event };
    default:
      invariant(activity.kind === "running", `${event.kind} without a running job`);
      return afterJobEvent(state, activity, event, nowMs);
  }
}

function afterJobEvent(state: RejoinState, running: Running, event: JobEvent, nowMs: number): RejoinState {
  const { job, progress } = running;
  switch (event.kind) {
    case "clone_began":
      return { ...state, mayHaveOldData: true, activity: { ...running, standby: event.standby, progressAtMs: nowMs } };
    case "clone_progressed": {
      const hasAdvanced = event.sample.doneBytes !== progress?.report.doneBytes;
      const progressAtMs = hasAdvanced ? nowMs : running.progressAtMs;
      return {
        ...state,
        activity: { ...running, progressAtMs, progress: nextProgress(progress, event.sample, nowMs) },
      };
    }
    case "rewind_progressed":
      return { ...state, activity: { ...running, progressAtMs: nowMs } };
    case "rewind_impossible":
      return { ...state, rewindFailed: job.epoch };
    case "job_finished":
      // Nothing that was learned about the old data applies to a clone.
      return job.kind === "clone" ? INITIAL_REJOIN_STATE : { ...state, activity: IDLE, failed: NONE_FAILED };
    case "job_failed":
      return { ...state, activity: IDLE, failed: countFailure(state, running, event.error, nowMs) };
  }
}

/** Adds a failed job to those of its epoch, and schedules the retry. */
function countFailure(state: RejoinState, { job, progress }: Running, error: string, nowMs: number): FailedJobs {
  const before = failedJobsIn(state, job.epoch);
  const hasBegunCopying = progress !== null;
  const count = before.count + 1;
  const clones = job.kind === "clone" ? before.clones + 1 : before.clones;
  const costly = hasBegunCopying ? before.costly + 1 : before.costly;
  const delayMs = hasBegunCopying ? backoffMs(costly, COSTLY_RETRY) : backoffMs(count, RETRY);
  const retryAtMs = nowMs + delayMs;
  return { epoch: job.epoch, count, clones, costly, retryAtMs, error, couldNotStart: !hasBegunCopying };
}

/** Accounts for one read from the archive. `last` is null for the first. */
function afterFetch(last: Fetching | null, event: WalFetched, nowMs: number): Fetching {
  const { fromLsn, endLsn, hasFailed, tookMs } = event;
  const before = last ??
    { kind: "fetching", startLsn: fromLsn, lastLsn: 0, stalledMs: 0, progress: null };
  const doneBytes = Math.max(0, fromLsn - before.startLsn);
  const sample = { source: { kind: "archive" }, doneBytes, totalBytes: doneBytes + endLsn - fromLsn } as const;
  const progress = nextProgress(before.progress, sample, nowMs);

  // A successful read of the same position is no progress, because replay did not advance after the previous one.
  const hasAdvanced = !hasFailed && fromLsn !== before.lastLsn;
  if (hasAdvanced) return { ...before, progress, lastLsn: fromLsn, stalledMs: 0 };
  return { ...before, progress, stalledMs: before.stalledMs + Math.max(tookMs, MIN_STALLED_READ_MS) };
}
