/**
 * Decides when to abort a running clone or rewind. Their duration depends on the size of the database, so the
 * timeouts measure only a lack of progress.
 *
 * @module
 */
import { activeEpoch, type ClusterState } from "../../cluster/mod.ts";
import { dueTask, isReinitDue } from "./plan_tasks.ts";
import type { Job } from "./steps.ts";
import type { LocalView } from "./view.ts";

/** How long a clone or rewind may make no progress if a retry is likely to do better. */
const STALE_JOB_TIMEOUT_MS = 10_000;
/** The limit for any rewind. It is long because pg_rewind reports no progress while it reads WAL or syncs files. */
const STALLED_REWIND_TIMEOUT_MS = 3_600_000;

/** Whether the running job has stalled, or an operator has cancelled it. */
export function mustAbortJob(state: ClusterState, view: LocalView): boolean {
  const { job } = view;
  const { stall, reinit } = view.rejoin;
  if (!job || !stall) return false;

  const isDoubted = stall.isSourceLost || isReinitDue(state, view);
  if (isJobStale(state, job, stall.ms, { isDoubted })) return true;

  // An operator cancels a requested clone (a reinit) by asking for a restart.
  const isReinit = job.kind === "clone" && reinit !== "none";
  return isReinit && dueTask(state, view)?.kind === "restart";
}

/**
 * Whether a clone or rewind should be aborted: its source, which may be frozen or have a hung disk, has sent nothing
 * for a while, and there is a reason to expect better of another try. A job that makes progress may be nearly done.
 *
 * @param isDoubted Whether the source is a standby that no longer streams, or an operator has asked for a new clone.
 */
export function isJobStale(
  state: ClusterState,
  { kind, epoch }: Job,
  noProgressMs: number,
  { isDoubted } = { isDoubted: false },
): boolean {
  if (kind === "rewind" && noProgressMs >= STALLED_REWIND_TIMEOUT_MS) return true;
  const hasSource = kind === "clone" || kind === "rewind";
  if (!hasSource) return false;

  // Without an active epoch, there is no primary to retry from.
  const currentEpoch = activeEpoch(state);
  if (currentEpoch === 0) return false;
  const hasPrimaryChanged = epoch < currentEpoch;
  return (hasPrimaryChanged || isDoubted) && noProgressMs >= STALE_JOB_TIMEOUT_MS;
}
