/**
 * Runs the backup or test restore that the scheduler has assigned to this node. It reports progress and the result to
 * the replicated state, and aborts the job when that is cancelled.
 *
 * @module
 */
import { endOf, messageOf, withTimeout } from "../../../base/mod.ts";
import { activeBackupJob, type BackupJob } from "../../../pg/backup/archive/mod.ts";
import type { RetryOptions } from "../../../pg/backup/postgres/mod.ts";
import { newestEpoch } from "../../../pg/cluster/mod.ts";
import { logAtDebug, logger } from "../../platform/observe/logger.ts";
import type { BackupMember } from "../member.ts";
import type { KvSnapshot } from "../repository/kv_snapshot.ts";
import type { RepositoryMonitor } from "../repository/monitor.ts";
import { takeBackup } from "./backup_job.ts";
import { type JobContext, type JobOutcome, TestRestoreFailure } from "./job_context.ts";
import { testRestore } from "./verify_job.ts";

const PROGRESS_INTERVAL_MS = 1000;
const LOG = logger("backup");

/** Returns why a job must stop, or null. A backup depends on its primary, while a test survives a failover. */
function whyAborted(member: BackupMember, { id, task, epoch }: BackupJob): string | null {
  const { archive } = member.state();
  if (!archive || activeBackupJob(archive)?.id !== id) return "The job was aborted";
  if (task.kind === "test") return null;
  const isSamePrimary = newestEpoch(member.ha.state()) === epoch;
  return isSamePrimary ? null : "The primary has changed";
}

/** Runs a job, reports its progress, and ends it early when the cluster no longer wants it. */
async function supervise(assignment: Omit<JobContext, "signal" | "onProgress">): Promise<JobOutcome> {
  const { member, job } = assignment;
  const { id, task } = job;
  const abort = new AbortController();
  let progress = "";
  let reported = "";
  const retry: RetryOptions = {
    signal: AbortSignal.any([member.node.signal, abort.signal]),
    onProgress: (text) => {
      progress = text;
    },
  };
  const context: JobContext = { ...assignment, ...retry, repository: assignment.repository.retrying(retry) };

  const running = task.kind === "test" ? testRestore(context, task) : takeBackup(context, task);
  const settled = endOf(running);
  // Poll until the job has settled, even after an abort, so that the caller's cleanup does not race with it.
  while (!await withTimeout(settled, { clock: member.node.clock, timeoutMs: PROGRESS_INTERVAL_MS })) {
    const why = whyAborted(member, job);
    if (why !== null) {
      abort.abort(new Error(why));
    } else if (progress !== reported) {
      reported = progress;
      // Progress is informational, so no failure to record it stops the job.
      await member.propose({ type: "progress", id, text: progress }).catch(
        logAtDebug("Could not record the progress of a backup job"),
      );
    }
  }

  // The reason for an abort takes precedence over the error that it caused in the job.
  abort.signal.throwIfAborted();
  // The job has ended. This releases whatever still listens to its signal.
  abort.abort();
  return await running;
}

function failJob(member: BackupMember, id: string, error: unknown): Promise<void> {
  const command = { type: "fail", id, atMs: Date.now(), text: messageOf(error) } as const;
  return member.propose(error instanceof TestRestoreFailure ? { ...command, fault: error.fault } : command);
}

/** An error does not prove that a job has failed: its `finish` command may have been committed after a timeout. */
function isRecordedAsFailed(member: BackupMember, id: string): boolean {
  const jobs = member.state().archive?.jobs ?? [];
  return jobs.some((job) => job.id === id && job.state === "failed");
}

/** Runs the job that is assigned to this node, if there is one. */
export async function runAssignedJob(
  member: BackupMember,
  monitor: RepositoryMonitor,
  takeKvSnapshot: () => KvSnapshot,
): Promise<void> {
  const { archive } = member.state();
  const job = archive && activeBackupJob(archive);
  if (!archive || job?.member !== member.node.id) return;
  const { id } = job;

  // A job must start only once, or the parts of two runs would mix. So make sure that our state is current.
  await member.ha.confirm();
  // Jobs are immutable, so a different object means that the job has changed. The next round looks at it again.
  if (member.state().archive?.jobs.at(-1) !== job) return;
  // A job that is already running was interrupted, and is not repeated. Nor is a backup of an earlier epoch: if this
  // machine was started from a snapshot, it would redo, and then delete, a backup that the original has completed.
  if (job.state === "running" || whyAborted(member, job)) {
    return await failJob(member, id, new Error(`The job was interrupted on ${member.node.nameOf(job.member)}`));
  }

  await member.propose({ type: "progress", id, text: "Starting" });
  try {
    const repository = await monitor.requireAnyLocation(archive);
    const outcome = await supervise({ member, job, archive, takeKvSnapshot, repository });
    await member.propose({ type: "finish", id, atMs: Date.now(), ...outcome });
    LOG.info("backup_job_completed", "Backup job completed", { job: id, detail: outcome.text });
  } catch (error) {
    // A stopping node can't record the failure. The scheduler does, or this node after its restart.
    if (member.node.signal.aborted) return;
    LOG.warning("backup_job_failed", "Backup job failed", { job: id, reason: messageOf(error) });
    await failJob(member, id, error).catch(logAtDebug("Could not record the failure of a backup job"));

    // The primary removes a failed job's objects, but may have done so before our last uploads arrived.
    if (!isRecordedAsFailed(member, id)) return;
    const repository = await monitor.requireAnyLocation(archive);
    await repository.archive(archive.id).run("remove_backup", { id });
  }
}
