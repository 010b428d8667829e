import { backoffMs } from "../../base/mod.ts";
import { activeBackupJob, backupChain, trustedBackup } from "./catalog.ts";
import type {
  ArchiveState,
  BackupJob,
  BackupPolicy,
  BackupTask,
  WalArchive,
} from "./types.ts";

/** So many failed backups in a row are no accident. The next is a full one, in case its parent is the cause. */
export const REPEATED_FAILURES = 3;
const BACKUP_RETRY = { firstMs: 10_000, maxMs: 3_600_000 };
const TEST_RETRY = { firstMs: 600_000, maxMs: 86_400_000 };

/** The most careful of the members' settings, so that a failover never lets a backup expire. Null without a target. */
export function commonBackupPolicy(
  { targets }: ArchiveState,
  members: readonly number[],
): BackupPolicy | null {
  const policies = members.flatMap((id) => targets[id]?.policy ?? []);
  if (policies.length === 0) return null;
  const most = (key: keyof BackupPolicy): number =>
    Math.max(...policies.map((one) => one[key]));
  const shortest = (key: keyof BackupPolicy): number =>
    Math.min(...policies.map((one) => one[key] || most(key)));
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
export function failedBackupJobs(
  { jobs }: WalArchive,
  kind: "backup" | "test",
): BackupJob[] {
  const ended = jobs.filter(({ task, endedAtMs }) =>
    endedAtMs !== null && (task.kind === "test") === (kind === "test")
  );
  return ended.slice(ended.findLastIndex(({ state }) => state === "done") + 1);
}

/** Returns the job that is due. */
export function dueBackupTask(
  archive: WalArchive,
  policy: BackupPolicy,
  nowMs: number,
): BackupTask | null {
  if (activeBackupJob(archive) !== null || archive.trouble !== null) {
    return null;
  }
  // "Not equal", so that one job under a clock that ran ahead does not stop the schedule.
  const isDue = (lastMs: number | undefined, intervalMs: number): boolean =>
    intervalMs > 0 &&
    (lastMs === undefined ||
      periodOf(lastMs, intervalMs, policy) !==
        periodOf(nowMs, intervalMs, policy));
  const mayTry = (
    failed: readonly BackupJob[],
    retry: typeof TEST_RETRY,
  ): boolean =>
    failed.length === 0 ||
    Math.abs(nowMs - (failed.at(-1)?.endedAtMs ?? 0)) >=
      backoffMs(failed.length, retry);
  const newest = trustedBackup(archive);
  const failedTests = failedBackupJobs(archive, "test");
  const isTestDue = newest &&
    isDue(archive.tested?.atMs, policy.testIntervalMs) &&
    mayTry(failedTests, TEST_RETRY);
  // Backups that take longer than their interval must leave room for a test.
  const isTestsTurn = isTestDue && archive.jobs.at(-1)?.task.kind !== "test" &&
    !isDue(newest.endedAtMs, policy.intervalMs);
  if (
    !isTestsTurn && isDue(newest?.startedAtMs, policy.intervalMs) &&
    mayTry(failedBackupJobs(archive, "backup"), BACKUP_RETRY)
  ) {
    const [full] = newest ? backupChain(archive.backups, newest) : [];
    const isFull = failedTests.length > 0 ||
      failedBackupJobs(archive, "backup").length >= REPEATED_FAILURES ||
      isDue(full?.startedAtMs, policy.fullIntervalMs);
    return { kind: isFull ? "full" : "incremental", name: null };
  }
  return isTestDue ? { kind: "test", backup: null } : null;
}

/** 4 January 1970, so that weeks begin on Sunday. */
const FIRST_SUNDAY_MS = 3 * 86_400_000;

function periodOf(
  atMs: number,
  intervalMs: number,
  { startTimeMs }: BackupPolicy,
): number {
  return Math.floor((atMs - FIRST_SUNDAY_MS - startTimeMs) / intervalMs);
}

/** The backups that are needed neither for a time within `keepForMs`, nor for the number of full backups. */
export function expiredBackups(
  archive: WalArchive,
  { keepForMs, keepFull }: BackupPolicy,
  nowMs: number,
): string[] {
  const { backups } = archive;
  const usable = backups.filter(({ isAbandoned }) => !isAbandoned);
  const byAge = usable.findLast(({ endedAtMs }) =>
    endedAtMs <= nowMs - keepForMs
  );
  const byNumber = usable.filter(({ parent }) => parent === null).at(-keepFull);
  if (!byAge || !byNumber) return [];
  const kept = backups.slice(
    Math.min(backups.indexOf(byAge), backups.indexOf(byNumber)),
  );
  const needed = new Set(kept.map(({ id }) => id));
  for (const { id, parent } of backups.toReversed()) {
    if (needed.has(id) && parent !== null) needed.add(parent);
  }
  return backups.map(({ id }) => id).filter((id) => !needed.has(id));
}
