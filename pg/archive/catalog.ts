import type { Lsn } from "../../base/mod.ts";
import type { BackupJob, BaseBackup, WalArchive } from "./types.ts";

/** The job that has not ended. */
export function activeBackupJob({ jobs }: WalArchive): BackupJob | null {
  return jobs.find(({ endedAtMs }) => endedAtMs === null) ?? null;
}

/** Finds a backup by its ID or name. */
export function findBackup(
  backups: readonly BaseBackup[],
  word: string,
): BaseBackup | null {
  return backups.findLast(({ id, name }) => id === word || name === word) ??
    null;
}

/** The newest backup on the primary's history. */
export function newestBackup({ backups }: WalArchive): BaseBackup | null {
  return backups.findLast(({ isAbandoned }) => !isAbandoned) ?? null;
}

/** A backup after all that it builds on; empty if one of them is missing. */
export function backupChain(
  backups: readonly BaseBackup[],
  backup: BaseBackup,
): BaseBackup[] {
  const chain = [backup];
  for (let { parent } = backup; parent !== null;) {
    const found = backups.find(({ id }) => id === parent);
    if (!found || chain.includes(found)) return [];
    chain.unshift(found);
    parent = found.parent;
  }
  return chain;
}

/** Whether WAL between two positions was given up. */
export function hasGapWithin(
  { gaps }: WalArchive,
  startLsn: Lsn,
  endLsn: Lsn,
): boolean {
  return gaps.some(({ fromLsn, toLsn }) =>
    fromLsn < endLsn && toLsn > startLsn
  );
}

/** The backups from which the newest archived state can be reached. */
export function currentBackups(archive: WalArchive): BaseBackup[] {
  return archive.backups.filter(({ isAbandoned, startLsn }) =>
    !isAbandoned && !hasGapWithin(archive, startLsn, Infinity)
  );
}

/** The newest backup that reaches the present, if it has the key in use. */
export function trustedBackup(archive: WalArchive): BaseBackup | null {
  const newest = currentBackups(archive).at(-1);
  return newest && !newest.hasOldKey ? newest : null;
}

/** Why these backups can't be deleted; null if nothing needs them. */
export function whyNotDelete(
  archive: WalArchive,
  ids: readonly string[],
): string | null {
  const job = activeBackupJob(archive);
  if (job) return `Job ${job.id} may need it; wait for its end`;
  const backups = archive.backups.filter(({ id }) => !ids.includes(id));
  if (backups.length + ids.length !== archive.backups.length) {
    return "It is deleted already";
  }
  const child = backups.find(({ parent }) =>
    parent !== null && ids.includes(parent)
  );
  if (child) return `Backup ${child.id} builds on it; delete that first`;
  return currentBackups({ ...archive, backups }).length > 0
    ? null
    : "No backup of the present would be left; run pgraft ctl backup create --full first";
}

/** No backup needs the WAL before this position. It is the start of a segment, because PostgreSQL reads its header. */
export function oldestNeededLsn(archive: WalArchive): Lsn {
  if (newestBackup(archive) === null) return 0;
  const startLsn = Math.min(...archive.backups.map((one) => one.startLsn));
  return startLsn - startLsn % archive.segmentBytes;
}
