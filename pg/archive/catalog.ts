import { backoffMs, type Lsn } from "../../base/mod.ts";
import type { ArchiveState, BackupJob, BackupPolicy, BackupTask, BaseBackup, WalArchive } from "./types.ts";

/** So many failed backups in a row are no accident. The next is a full one, in case its parent is the cause. */
export const REPEATED_FAILURES = 3;
const BACKUP_RETRY = { firstMs: 10_000, maxMs: 3_600_000 };
const TEST_RETRY = { firstMs: 600_000, maxMs: 86_400_000 };
/** 4 January 1970, so that weeks begin on Sunday. */
const FIRST_SUNDAY_MS = 3 * 86_400_000;

/** The job that has not ended. */
export function activeBackupJob({ jobs }: WalArchive): BackupJob | null {
  return jobs.find(({ endedAtMs }) => endedAtMs === null) ?? null;
}

/** Finds a backup by its ID or name. */
export function findBackup(backups: readonly BaseBackup[], word: string): BaseBackup | null {
  return backups.findLast(({ id, name }) => id === word || name === word) ?? null;
}

/** The newest backup on the primary's history. */
export function newestBackup({ backups }: WalArchive): BaseBackup | null {
  return backups.findLast(({ isAbandoned }) => !isAbandoned) ?? null;
}

/** A backup after all that it builds on; empty if one of them is missing. */
export function backupChain(backups: readonly BaseBackup[], backup: BaseBackup): BaseBackup[] {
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
export function hasGapWithin({ gaps }: WalArchive, startLsn: Lsn, endLsn: Lsn): boolean {
  return gaps.some(({ fromLsn, toLsn }) => fromLsn < endLsn && toLsn > startLsn);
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
export function whyNotDelete(archive: WalArchive, ids: readonly string[]): string | null {
  const job = activeBackupJob(archive);
  if (job) return `Job ${job.id} may need it; wait for its end`;
  const backups = archive.backups.filter(({ id }) => !ids.includes(id));
  if (backups.length + ids.length !== archive.backups.length) return "It is deleted already";
  const child = backups.find(({ parent }) => parent !== null && ids.includes(parent));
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

/** The most careful of the members' settings, so that a failover never lets a backup expire. Null without a target. */
export function commonBackupPolicy({ targets }: ArchiveState, members: readonly number[]): BackupPolicy | null {
  const policies = members.flatMap((id) => targets[id]?.policy ?? []);
  if (policies.length === 0) return null;
  const most = (key: keyof BackupPolicy): number => Math.max(...policies.map((one) => one[key]));
  const shortest = (key: keyof BackupPolicy): number => Math.min(...policies.map((one) => one[key] || most(key)));
  return {
    intervalMs: shortest("intervalMs"),
    startTimeMs: most("startTimeMs"),
    fullIntervalMs: shortest("fullIntervalMs"),
    testIntervalMs: shortest("testIntervalMs"),
    keepForMs: most("keepForMs"),
    keepFull: most("keepFull"),
  };
}

/** The backups, or the test restores, that have failed since the last one that worked. */
export function failedBackupJobs({ jobs }: WalArchive, kind: "backup" | "test"): BackupJob[] {
  const ended = jobs.filter(({ task, endedAtMs }) =>
    endedAtMs !== null && (task.kind === "test") === (kind === "test")
  );
  return ended.slice(ended.findLastIndex(({ state }) => state === "done") + 1);
}

/** Returns the job that is due. */
export function dueBackupTask(archive: WalArchive, policy: BackupPolicy, nowMs: number): BackupTask | null {
  if (activeBackupJob(archive) !== null || archive.trouble !== null) return null;
  // "Not equal", so that one job under a clock that ran ahead does not stop the schedule.
  const isDue = (lastMs: number | undefined, intervalMs: number): boolean =>
    intervalMs > 0 &&
    (lastMs === undefined || periodOf(lastMs, intervalMs, policy) !== periodOf(nowMs, intervalMs, policy));
  const mayTry = (failed: readonly BackupJob[], retry: typeof TEST_RETRY): boolean =>
    failed.length === 0 || Math.abs(nowMs - (failed.at(-1)?.endedAtMs ?? 0)) >= backoffMs(failed.length, retry);
  const newest = trustedBackup(archive);
  const failedTests = failedBackupJobs(archive, "test");
  const isTestDue = newest && isDue(archive.tested?.atMs, policy.testIntervalMs) && mayTry(failedTests, TEST_RETRY);
  // Backups that take longer than their interval must leave room for a test.
  const isTestsTurn = isTestDue && archive.jobs.at(-1)?.task.kind !== "test" &&
    !isDue(newest.endedAtMs, policy.intervalMs);
  if (
    !isTestsTurn && isDue(newest?.startedAtMs, policy.intervalMs) &&
    mayTry(failedBackupJobs(archive, "backup"), BACKUP_RETRY)
  ) {
    const [full] = newest ? backupChain(archive.backups, newest) : [];
    const isFull = failedTests.length > 0 || failedBackupJobs(archive, "backup").length >= REPEATED_FAILURES ||
      isDue(full?.startedAtMs, policy.fullIntervalMs);
    return { kind: isFull ? "full" : "incremental", name: null };
  }
  return isTestDue ? { kind: "test", backup: null } : null;
}

function periodOf(atMs: number, intervalMs: number, { startTimeMs }: BackupPolicy): number {
  return Math.floor((atMs - FIRST_SUNDAY_MS - startTimeMs) / intervalMs);
}

/** The backups that are needed neither for a time within `keepForMs`, nor for the number of full backups. */
export function expiredBackups(archive: WalArchive, { keepForMs, keepFull }: BackupPolicy, nowMs: number): string[] {
  const { backups } = archive;
  const usable = backups.filter(({ isAbandoned }) => !isAbandoned);
  const byAge = usable.findLast(({ endedAtMs }) => endedAtMs <= nowMs - keepForMs);
  const byNumber = usable.filter(({ parent }) => parent === null).at(-keepFull);
  if (!byAge || !byNumber) return [];
  const kept = backups.slice(Math.min(backups.indexOf(byAge), backups.indexOf(byNumber)));
  const needed = new Set(kept.map(({ id }) => id));
  for (const { id, parent } of backups.toReversed()) {
    if (needed.has(id) && parent !== null) needed.add(parent);
  }
  return backups.map(({ id }) => id).filter((id) => !needed.has(id));
}
