/**
 * Queries on the replicated catalog: which backups are intact, which reach the latest state, and which may be deleted.
 * They look only at the state, into which audits and test restores record the defects that they find.
 *
 * Backups and jobs are listed oldest first. A backup is abandoned if a failover has discarded WAL before its end, and
 * standalone if only the WAL that makes it consistent is retained. Either kind restores only its own state.
 *
 * @module
 */
import type { Lsn } from "../../../base/mod.ts";
import type { BackupJob, BaseBackup, Defect, WalArchive, WalSpan } from "./types.ts";

/** The job that has not ended. */
export function activeBackupJob({ jobs }: WalArchive): BackupJob | null {
  return jobs.find(({ endedAtMs }) => endedAtMs === null) ?? null;
}

/** Finds a backup by its ID or name. */
export function findBackup(backups: readonly BaseBackup[], idOrName: string): BaseBackup | null {
  return backups.findLast(({ id, name }) => id === idOrName || name === idOrName) ?? null;
}

/** The newest backup on the primary's history. */
export function newestBackup({ backups }: WalArchive): BaseBackup | null {
  return backups.findLast(({ isAbandoned }) => !isAbandoned) ?? null;
}

/** Returns a backup and its ancestors, starting with the full backup. Empty if the chain is broken or cyclic. */
export function backupChain(backups: readonly BaseBackup[], backup: BaseBackup): BaseBackup[] {
  const chain = [backup];
  let parentId = backup.parent;
  while (parentId !== null) {
    const parent = backups.find(({ id }) => id === parentId);
    if (!parent || chain.includes(parent)) return [];
    chain.unshift(parent);
    parentId = parent.parent;
  }
  return chain;
}

/** Whether a span shares WAL with the range from `startLsn` to `endLsn`. Both exclude their end. */
export function overlaps({ fromLsn, toLsn }: WalSpan, startLsn: Lsn, endLsn: Lsn): boolean {
  return fromLsn < endLsn && toLsn > startLsn;
}

/** The WAL that makes a backup consistent. It starts at a segment boundary, where PostgreSQL reads a header. */
export function walOfBackup({ segmentBytes }: WalArchive, { startLsn, endLsn }: BaseBackup): WalSpan {
  return { fromLsn: startLsn - startLsn % segmentBytes, toLsn: endLsn };
}

/** Returns the known defects, except those in backups or WAL that have expired since. */
export function defectsOf(archive: WalArchive): Defect[] {
  const { backups, missing, damaged } = archive;
  const defects = [...missing, ...damaged];
  for (const { id, damage } of backups) {
    if (damage) defects.push({ kind: "backup", id, why: damage });
  }
  return defects.filter((defect) => isStillRelevant(archive, defect));
}

function isStillRelevant(archive: WalArchive, defect: Defect): boolean {
  switch (defect.kind) {
    case "backup":
      return archive.backups.some(({ id }) => id === defect.id);
    case "wal":
      if (defect.toLsn > oldestNeededLsn(archive)) return true;
      // Older WAL matters only if a standalone backup needs it to become consistent.
      return archive.backups.some(({ startLsn, endLsn }) => overlaps(defect, startLsn, endLsn));
    case "copy":
      // The defect of a redundant object names no backup or WAL with which it could expire.
      return true;
  }
}

/** Whether WAL between two positions was skipped, or is missing or damaged in the repository. */
export function hasGapWithin({ gaps, missing, damaged }: WalArchive, startLsn: Lsn, endLsn: Lsn): boolean {
  return [...gaps, ...missing, ...damaged].some((span) => "toLsn" in span && overlaps(span, startLsn, endLsn));
}

/** Returns the backups with no known defect in themselves, their ancestors or their WAL. */
export function intactBackups(archive: WalArchive): BaseBackup[] {
  const damagedIds = new Set(defectsOf(archive).filter((defect) => defect.kind === "backup").map(({ id }) => id));
  // Parents precede their children, so one pass reaches all descendants.
  for (const { id, parent } of archive.backups) {
    if (parent !== null && damagedIds.has(parent)) damagedIds.add(id);
  }
  // Gaps are positions on the current history, so they say nothing about an abandoned backup's WAL.
  return archive.backups.filter(({ id, isAbandoned, startLsn, endLsn }) =>
    !damagedIds.has(id) && (isAbandoned || !hasGapWithin(archive, startLsn, endLsn))
  );
}

/**
 * Chooses the parent for an incremental backup, or null if the backup must be full. The parent must have no corrupt
 * page and come from the same data directory. Otherwise corruption would stay in the chain after it was fixed.
 */
export function parentForIncremental(archive: WalArchive, incarnation: number): BaseBackup | null {
  const newest = newestBackup(archive);
  if (newest?.incarnation !== incarnation || newest.hasOldKey || newest.badPage) return null;
  return intactBackups(archive).includes(newest) ? newest : null;
}

/** The backups from which the newest archived state can be reached. */
export function currentBackups(archive: WalArchive): BaseBackup[] {
  return intactBackups(archive).filter(({ isAbandoned, isStandalone, startLsn }) =>
    !isAbandoned && !isStandalone && !hasGapWithin(archive, startLsn, Infinity)
  );
}

/** Returns the newest backup that reaches the latest state, provided that it has the active key. */
export function trustedBackup(archive: WalArchive): BaseBackup | null {
  const newest = currentBackups(archive).at(-1);
  return newest && !newest.hasOldKey ? newest : null;
}

/** Why these backups can't be deleted; null if nothing needs them. */
export function whyNotDelete(archive: WalArchive, ids: readonly string[]): string | null {
  const job = activeBackupJob(archive);
  if (job) return `Job ${job.id} is in progress and may need this backup. Wait for the job to finish`;

  const remaining = archive.backups.filter(({ id }) => !ids.includes(id));
  const allExist = remaining.length + ids.length === archive.backups.length;
  if (!allExist) return "The backup has already been deleted";
  const child = remaining.find(({ parent }) => parent !== null && ids.includes(parent));
  if (child) return `Incremental backup ${child.id} depends on this backup and must be deleted first`;

  // A damaged backup protects nothing, and may be what fills the repository.
  const restorable = intactBackups(archive).filter(({ isAbandoned }) => !isAbandoned);
  const isDeleted = (backup?: BaseBackup): boolean => backup !== undefined && ids.includes(backup.id);
  // Only the newest backup is protected. Requiring one that reaches the latest state could block all deletions: after a
  // gap there is none, and a full repository accepts no new one.
  if (isDeleted(restorable.at(-1)) && currentBackups({ ...archive, backups: remaining }).length === 0) {
    return "Cannot delete the newest restorable backup. Run pgraft ctl backup create --full first";
  }
  if (isDeleted(restorable.findLast(({ isTested }) => isTested))) {
    return "Cannot delete the newest tested backup. Test a newer backup with pgraft ctl backup verify first";
  }
  return null;
}

/** Returns the oldest LSN that point-in-time recovery needs. Before it, only standalone backups need WAL. */
export function oldestNeededLsn(archive: WalArchive): Lsn {
  const continuous = archive.backups.filter(({ isStandalone }) => !isStandalone);
  // Until there is a backup on the current history to recover from, all WAL is retained.
  if (continuous.every(({ isAbandoned }) => isAbandoned)) return 0;
  return Math.min(...continuous.map((backup) => walOfBackup(archive, backup).fromLsn));
}

/** The backups, or the test restores, that have failed since the last one that worked. */
export function failedBackupJobs({ jobs }: WalArchive, kind: "backup" | "test"): BackupJob[] {
  const kindOf = ({ task }: BackupJob): "backup" | "test" => task.kind === "test" ? "test" : "backup";
  const ended = jobs.filter((job) => job.endedAtMs !== null && kindOf(job) === kind);
  const lastSuccess = ended.findLastIndex(({ state }) => state === "done");
  return ended.slice(lastSuccess + 1);
}
