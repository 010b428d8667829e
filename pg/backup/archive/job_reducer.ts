/**
 * The part of the backup state machine that handles jobs and the list of base backups.
 *
 * A job moves through the states waiting, assigned and running, and ends as done or failed. At most one job is active,
 * and it is always the last in `jobs`.
 *
 * `garbage` lists the IDs of backups whose objects still have to be removed.
 *
 * @module
 */
import { activeBackupJob, findBackup, hasGapWithin, newestBackup, whyNotDelete } from "./catalog.ts";
import { compactTime } from "./layout.ts";
import type {
  ArchiveEntry,
  ArchiveRefusal,
  BackupChange,
  BackupJob,
  BackupTask,
  BaseBackup,
  JobFault,
  WalArchive,
} from "./types.ts";

/** How many jobs the state remembers, counted separately for backups and for test restores. */
const MAX_JOBS = 12;
/** The limit includes deleted backups whose objects have not been removed yet. */
const MAX_BACKUPS = 2000;

/** Creates the result of a command that does not apply to the current state. */
export function refused(why: string): ArchiveRefusal {
  return { kind: "refused", why };
}

/**
 * Fails the backup in progress, unless it belongs to `keptEpoch`. Even a waiting one fails: if this cluster was started
 * from a snapshot, the original cluster has already used the backup's ID (R50). A test restore continues, because it
 * adds no backup to the repository.
 */
export function failInterruptedBackup(archive: WalArchive, keptEpoch?: number): WalArchive {
  const job = activeBackupJob(archive);
  if (job === null || job.task.kind === "test" || job.epoch === keptEpoch) return archive;
  // Any end time marks the job as inactive. No current time is at hand, because a reducer has no clock.
  return failJob(archive, { ...job, state: "failed", text: "The primary has changed", endedAtMs: job.createdAtMs });
}

/** Applies a change of jobs and backups, or returns why it is refused. */
export function applyBackupChange(
  archive: WalArchive,
  change: BackupChange,
  entry: ArchiveEntry,
): WalArchive | ArchiveRefusal {
  const { backups, garbage } = archive;
  switch (change.type) {
    case "request": {
      const why = whyNoJob(archive, change.task);
      return why === null ? withNewJob(archive, change.task, change.atMs, entry) : refused(why);
    }
    case "delete": {
      const why = whyNotDelete(archive, change.ids);
      if (why !== null) return refused(why);
      return {
        ...archive,
        backups: backups.filter(({ id }) => !change.ids.includes(id)),
        // The IDs come oldest first. Reversing them queues each backup ahead of its parent.
        garbage: [...garbage, ...change.ids.toReversed()],
      };
    }
    case "trim":
      // Their later WAL may now expire, so each can be restored only to its own end.
      return updateBackups(archive, change.ids, { isStandalone: true });
    case "keep":
      return findBackup(backups, change.id)
        ? updateBackups(archive, [change.id], { isKept: change.isKept })
        : refused("The backup has been deleted");
    case "removed":
      return { ...archive, garbage: garbage.filter((id) => id !== change.id) };
  }

  // The remaining commands report on a job, which may have been cancelled or failed in the meantime.
  const job = activeBackupJob(archive);
  if (job?.id !== change.id) return refused(`Job ${change.id} is no longer active`);
  switch (change.type) {
    case "read":
      // A test restore has read objects, and reports the damaged ones.
      return { ...archive, damaged: change.damaged };
    case "progress":
      return withJob(archive, { ...job, state: "running", text: change.text });
    case "fail":
      return failJob(archive, { ...job, state: "failed", text: change.text, endedAtMs: change.atMs }, change.fault);
    case "finish":
      return finishJob(archive, job, change, entry);
  }
}

/** Records a successful job. A test marks the backups that passed, and a backup job adds its backup to the list. */
function finishJob(
  archive: WalArchive,
  job: BackupJob,
  { text, atMs, result }: Extract<BackupChange, { type: "finish" }>,
  entry: ArchiveEntry,
): WalArchive | ArchiveRefusal {
  const done = withJob(archive, { ...job, state: "done", text, endedAtMs: atMs });
  if (result.kind === "test") {
    const isFullTest = job.task.kind === "test" && job.task.backup === null;
    const tested = { atMs, tookMs: Math.max(0, atMs - job.createdAtMs), isRestored: result.isRestored };
    return updateBackups(isFullTest ? { ...done, tested } : done, result.passed, { isTested: true, damage: null });
  }

  // A backup is listed only if it can be restored: it is on the current history, and its WAL is archived.
  if (job.epoch !== entry.openEpoch) return refused("The primary has changed");
  if (!hasWalOf(archive, result.backup)) return refused("WAL required by the backup is missing from the archive");
  return { ...done, backups: [...archive.backups, result.backup] };
}

/** Records a failed job. A failed backup leaves objects to remove, and a failed test may mark backups as damaged. */
function failJob(archive: WalArchive, job: BackupJob, fault?: JobFault): WalArchive {
  if (job.task.kind !== "test") return { ...withJob(archive, job), garbage: [...archive.garbage, job.id] };
  // A test that was only cancelled or interrupted is no evidence against any backup.
  if (!fault) return withJob(archive, job);
  return updateBackups(withJob(archive, { ...job, hasFailedRestore: true }), fault.damaged, { damage: job.text });
}

/** Sets fields on the backups with these IDs. Unknown IDs are ignored. */
export function updateBackups(archive: WalArchive, ids: readonly string[], fields: Partial<BaseBackup>): WalArchive {
  return {
    ...archive,
    backups: archive.backups.map((backup) => ids.includes(backup.id) ? { ...backup, ...fields } : backup),
  };
}

/** Assigns the waiting job to a node. */
export function assignBackupJob(
  archive: WalArchive,
  { id, member }: Pick<BackupJob, "id" | "member">,
  epoch: number,
): WalArchive | ArchiveRefusal {
  const job = activeBackupJob(archive);
  if (job?.id !== id || job.state !== "waiting") return refused(`Job ${id} is not waiting to be assigned`);
  return withJob(archive, { ...job, state: "assigned", member, epoch });
}

/** Whether all WAL from the start to the end of a new backup is archived and has not expired. */
function hasWalOf(archive: WalArchive, { startLsn, endLsn }: BaseBackup): boolean {
  // WAL from before the newest backup may have expired.
  const retainedFromLsn = newestBackup(archive)?.startLsn ?? archive.firstLsn;
  const isStartRetained = startLsn >= retainedFromLsn;
  const isEndArchived = endLsn <= archive.position.lsn;
  return isStartRetained && isEndArchived && !hasGapWithin(archive, startLsn, endLsn);
}

/** Replaces the active job. */
function withJob(archive: WalArchive, job: BackupJob): WalArchive {
  return { ...archive, jobs: archive.jobs.with(-1, job) };
}

/** Appends a waiting job, and drops the oldest jobs of its kind. The Raft log index makes the ID unique. */
function withNewJob(archive: WalArchive, task: BackupTask, createdAtMs: number, entry: ArchiveEntry): WalArchive {
  const job: BackupJob = {
    id: `${compactTime(createdAtMs)}-${entry.index}`,
    task,
    state: "waiting",
    member: 0,
    epoch: entry.openEpoch,
    text: "",
    createdAtMs,
    endedAtMs: null,
  };

  const jobs = [...archive.jobs, job];
  const sameKind = jobs.filter((other) => (other.task.kind === "test") === (task.kind === "test"));
  const dropped = sameKind.slice(0, -MAX_JOBS);
  return { ...archive, jobs: jobs.filter((other) => !dropped.includes(other)) };
}

/** Returns why a task can't be started now, or null if it can. */
function whyNoJob(archive: WalArchive, task: BackupTask): string | null {
  const other = activeBackupJob(archive);
  if (other) return `Job ${other.id} is in progress. Wait for it to finish, or run pgraft ctl backup cancel`;
  return task.kind === "test" ? whyNoTest(archive, task.backup) : whyNoBackup(archive, task.name);
}

function whyNoTest(archive: WalArchive, idOrName: string | null): string | null {
  const backup = idOrName === null ? newestBackup(archive) : findBackup(archive.backups, idOrName);
  if (backup?.hasOldKey) {
    return `Backup ${backup.id} uses a retired backup key and cannot be tested automatically. ` +
      "Test a newer backup, or restore this one with pgraft ctl backup restore";
  }
  return backup ? null : "The backup does not exist. List backups with pgraft ctl backup list";
}

function whyNoBackup(archive: WalArchive, name: string | null): string | null {
  if (archive.backups.length + archive.garbage.length >= MAX_BACKUPS) {
    return `The limit of ${MAX_BACKUPS} backups has been reached. Delete backups, or lower keep_for in [backup]`;
  }
  const isNameTaken = name !== null && findBackup(archive.backups, name) !== null;
  return isNameTaken ? `A backup named ${name} already exists. Choose another name` : null;
}
