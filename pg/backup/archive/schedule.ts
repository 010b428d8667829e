/**
 * The backup schedule. These pure functions tell the primary which job is due.
 *
 * @module
 */
import { backoffMs } from "../../../base/mod.ts";
import {
  activeBackupJob,
  backupChain,
  failedBackupJobs,
  intactBackups,
  newestBackup,
  trustedBackup,
} from "./catalog.ts";
import type { ArchiveState, BackupJob, BackupPolicy, BackupTask, WalArchive } from "./types.ts";

/** After this many consecutive failures the next backup is a full one, in case the parent backup is the cause. */
export const REPEATED_FAILURES = 3;
const BACKUP_RETRY = { firstMs: 10_000, maxMs: 3_600_000 };
const TEST_RETRY = { firstMs: 600_000, maxMs: 86_400_000 };
/** 4 January 1970, so that weeks begin on Sunday. */
const FIRST_SUNDAY_MS = 3 * 86_400_000;

/**
 * Combines the nodes' settings into the most conservative policy, so that a failover never expires a backup. Returns
 * null if no node has a repository.
 */
export function commonBackupPolicy({ targets }: ArchiveState, members: readonly number[]): BackupPolicy | null {
  const policies = members.map((id) => targets[id]?.policy).filter((policy) => policy !== undefined);
  if (policies.length === 0) return null;
  const largest = (key: keyof BackupPolicy): number => Math.max(...policies.map((policy) => policy[key]));
  // An interval of 0 means never, so it wins only if all nodes have it.
  const shortest = (key: keyof BackupPolicy): number => {
    const enabled = policies.map((policy) => policy[key]).filter((intervalMs) => intervalMs !== 0);
    return enabled.length > 0 ? Math.min(...enabled) : 0;
  };
  return {
    uploadIntervalMs: largest("uploadIntervalMs"),
    intervalMs: shortest("intervalMs"),
    startTimeMs: largest("startTimeMs"),
    fullIntervalMs: shortest("fullIntervalMs"),
    testIntervalMs: shortest("testIntervalMs"),
    keepForMs: largest("keepForMs"),
    keepFull: largest("keepFull"),
    keepMonthly: largest("keepMonthly"),
    auditIntervalMs: shortest("auditIntervalMs"),
  };
}

/**
 * Returns the job that should start now, if any. Nothing starts while a job is active or WAL archiving fails.
 *
 * Each interval divides time into periods, and a job is due if its last success was in another period. Backups normally
 * take precedence over tests.
 */
export function dueBackupTask(archive: WalArchive, policy: BackupPolicy, nowMs: number): BackupTask | null {
  const isArchivingFailing = archive.trouble !== null;
  if (activeBackupJob(archive) !== null || isArchivingFailing) return null;

  const isDue = (lastMs: number | undefined, intervalMs: number): boolean => {
    if (intervalMs <= 0) return false;
    // A later period counts too, so that one job under a clock that ran ahead does not stop the schedule.
    return lastMs === undefined || periodOf(lastMs, intervalMs, policy) !== periodOf(nowMs, intervalMs, policy);
  };

  // If the newest backup is damaged, none counts: a restore without the cluster's state would start from that one.
  const newest = newestBackup(archive);
  const usable = newest && intactBackups(archive).includes(newest) ? trustedBackup(archive) : null;

  const test: BackupTask = { kind: "test", backup: null, isScheduled: true };
  const isTestDue = usable !== null && isDue(archive.tested?.atMs, policy.testIntervalMs) &&
    hasBackedOff(failedBackupJobs(archive, "test"), TEST_RETRY, nowMs);

  // If backups take longer than their interval, one is always due, and tests would starve. So this case comes first:
  // a due test runs directly after a backup that ended in the current period.
  const followsBackup = archive.jobs.at(-1)?.task.kind !== "test";
  const hasFreshBackup = usable !== null && !isDue(usable.endedAtMs, policy.intervalMs);
  if (isTestDue && followsBackup && hasFreshBackup) return test;

  // A cluster that has moved to a new archive needs a backup there, even without a schedule.
  const needsFirstBackup = archive.origin !== null && newest === null;
  const isBackupDue = needsFirstBackup || isDue(usable?.startedAtMs, policy.intervalMs);
  const failedBackups = failedBackupJobs(archive, "backup");
  if (isBackupDue && hasBackedOff(failedBackups, BACKUP_RETRY, nowMs)) {
    const lastFull = usable ? backupChain(archive.backups, usable)[0] : undefined;
    const isParentSuspect = failedBackups.length >= REPEATED_FAILURES;
    const isFull = isParentSuspect || isDue(lastFull?.startedAtMs, policy.fullIntervalMs);
    return { kind: isFull ? "full" : "incremental", name: null };
  }
  return isTestDue ? test : null;
}

/** Whether enough time has passed since the last of these consecutive failures. */
function hasBackedOff(failed: readonly BackupJob[], retry: typeof TEST_RETRY, nowMs: number): boolean {
  const failedAtMs = failed.at(-1)?.endedAtMs ?? null;
  if (failedAtMs === null) return true;
  // The absolute value keeps a clock that was set back from postponing the retry.
  return Math.abs(nowMs - failedAtMs) >= backoffMs(failed.length, retry);
}

/** Returns the number of the period that contains a time. Periods are aligned to the start time on a Sunday. */
function periodOf(atMs: number, intervalMs: number, { startTimeMs }: BackupPolicy): number {
  return Math.floor((atMs - FIRST_SUNDAY_MS - startTimeMs) / intervalMs);
}
