import {
  activeBackupJob,
  findBackup,
  hasGapWithin,
  newestBackup,
  whyNotDelete,
} from "./catalog.ts";
import { compactTime } from "./keys.ts";
import type {
  ArchiveEntry,
  BackupChange,
  BackupJob,
  BackupTask,
  BaseBackup,
  WalArchive,
} from "./types.ts";

/** Of backups and of test restores each. */
const MAX_JOBS = 12;
/** Including those that wait for their removal. */
const MAX_BACKUPS = 2000;

/** Applies a change of jobs and backups, or returns why it is refused. */
export function applyBackupChange(
  archive: WalArchive,
  change: BackupChange,
  { index, openEpoch }: ArchiveEntry,
): WalArchive | string {
  const { backups, garbage } = archive;
  switch (change.type) {
    case "request":
      return whyNoJob(archive, change.task) ??
        withNewJob(
          archive,
          change.task,
          `${compactTime(change.atMs)}-${index}`,
          change.atMs,
        );
    case "delete":
      return whyNotDelete(archive, change.ids) ??
        {
          ...archive,
          backups: backups.filter(({ id }) => !change.ids.includes(id)),
          garbage: [...garbage, ...change.ids.toReversed()],
        };
    case "removed":
      return { ...archive, garbage: garbage.filter((id) => id !== change.id) };
  }
  const job = activeBackupJob(archive);
  if (job?.id !== change.id) return `Job ${change.id} has ended`;
  const { text } = change;
  if (change.type === "progress") {
    return withJob(archive, { ...job, state: "running", text });
  }
  const ended = { ...job, text, endedAtMs: change.atMs };
  if (change.type === "fail") {
    return {
      ...withJob(archive, { ...ended, state: "failed" }),
      garbage: job.task.kind === "test" ? garbage : [...garbage, job.id],
    };
  }
  const done = withJob(archive, { ...ended, state: "done" });
  if (change.backup === null) {
    const isOfNewest = job.task.kind === "test" && job.task.backup === null;
    return isOfNewest
      ? {
        ...done,
        tested: {
          atMs: change.atMs,
          tookMs: Math.max(0, change.atMs - job.createdAtMs),
        },
      }
      : done;
  }
  if (job.epoch !== openEpoch) return "The primary has changed";
  return hasWalOf(archive, change.backup)
    ? { ...done, backups: [...backups, change.backup] }
    : "The archive lacks WAL that the backup needs";
}

/** Gives the waiting job to a member. */
export function assignBackupJob(
  archive: WalArchive,
  { id, member, checkpointLsn }: Pick<
    BackupJob,
    "id" | "member" | "checkpointLsn"
  >,
  epoch: number,
): WalArchive | string {
  const job = activeBackupJob(archive);
  if (job?.id !== id || job.state !== "waiting") {
    return `Job ${id} does not wait`;
  }
  return withJob(archive, {
    ...job,
    state: "assigned",
    member,
    epoch,
    checkpointLsn,
  });
}

function hasWalOf(
  archive: WalArchive,
  { startLsn, endLsn }: BaseBackup,
): boolean {
  const keptLsn = newestBackup(archive)?.startLsn ?? archive.firstLsn;
  return startLsn >= keptLsn && endLsn <= archive.position.lsn &&
    !hasGapWithin(archive, startLsn, endLsn);
}

function withJob(archive: WalArchive, job: BackupJob): WalArchive {
  return { ...archive, jobs: archive.jobs.with(-1, job) };
}

function withNewJob(
  archive: WalArchive,
  task: BackupTask,
  id: string,
  createdAtMs: number,
): WalArchive {
  const job: BackupJob = {
    id,
    task,
    state: "waiting",
    member: 0,
    epoch: 0,
    checkpointLsn: 0,
    text: "",
    createdAtMs,
    endedAtMs: null,
  };
  const jobs = [...archive.jobs, job];
  const dropped = jobs.filter((one) =>
    (one.task.kind === "test") === (task.kind === "test")
  ).slice(0, -MAX_JOBS);
  return { ...archive, jobs: jobs.filter((one) => !dropped.includes(one)) };
}

function whyNoJob(archive: WalArchive, task: BackupTask): string | null {
  const other = activeBackupJob(archive);
  if (other) {
    return `Job ${other.id} is under way; wait for it, or end it with pgraft ctl backup cancel`;
  }
  if (task.kind === "test") {
    const backup = task.backup === null
      ? newestBackup(archive)
      : findBackup(archive.backups, task.backup);
    if (backup?.hasOldKey) {
      return `Backup ${backup.id} has a replaced key, so no member runs it by itself; test a newer one, or open it with pgraft ctl backup restore`;
    }
    return backup
      ? null
      : "There is no such backup; pgraft ctl backup list shows them";
  }
  if (archive.backups.length + archive.garbage.length >= MAX_BACKUPS) {
    return `There are ${MAX_BACKUPS} backups; delete some, or lower keep_for in [backup]`;
  }
  return task.name !== null && findBackup(archive.backups, task.name)
    ? `A backup is named ${task.name} already; choose another name`
    : null;
}
