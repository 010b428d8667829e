/**
 * The backup schedule and the retention policy. These pure functions tell the primary which job is due, and which
 * backups and former archives have expired.
 *
 * @module
 */
import { backoffMs } from "../../../base/mod.ts";
import {
  activeBackupJob,
  backupChain,
  currentBackups,
  failedBackupJobs,
  intactBackups,
  newestBackup,
  trustedBackup,
  whyNotDelete,
} from "./catalog.ts";
import type {
  ArchiveState,
  BackupChange,
  BackupJob,
  BackupPolicy,
  BackupTask,
  BaseBackup,
  FormerArchive,
  WalArchive,
} from "./types.ts";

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
  const policies = members.flatMap((id) => targets[id]?.policy ?? []);
  if (policies.length === 0) return null;
  const largest = (key: keyof BackupPolicy): number => Math.max(...policies.map((policy) => policy[key]));
  // An interval of 0 means never, so it wins only if all nodes have it.
  const shortest = (key: keyof BackupPolicy): number =>
    Math.min(...policies.map((policy) => policy[key] || largest(key)));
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
  if (activeBackupJob(archive) !== null || archive.trouble !== null) return null;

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
  // Backups that take longer than their interval would starve tests, so a test may follow one that has just ended.
  const followsBackup = archive.jobs.at(-1)?.task.kind !== "test";
  if (isTestDue && followsBackup && !isDue(usable.endedAtMs, policy.intervalMs)) return test;

  // A cluster that has moved to a new archive needs a backup there, even without a schedule.
  const needsFirstBackup = archive.origin !== null && newest === null;
  const isBackupDue = needsFirstBackup || isDue(usable?.startedAtMs, policy.intervalMs);
  const failedBackups = failedBackupJobs(archive, "backup");
  if (isBackupDue && hasBackedOff(failedBackups, BACKUP_RETRY, nowMs)) {
    const [full] = usable ? backupChain(archive.backups, usable) : [];
    const isFull = failedBackups.length >= REPEATED_FAILURES || isDue(full?.startedAtMs, policy.fullIntervalMs);
    return { kind: isFull ? "full" : "incremental", name: null };
  }
  return isTestDue ? test : null;
}

/** Whether enough time has passed since the last of these consecutive failures. */
function hasBackedOff(failed: readonly BackupJob[], retry: typeof TEST_RETRY, nowMs: number): boolean {
  const last = failed.at(-1);
  return !last || Math.abs(nowMs - (last.endedAtMs ?? 0)) >= backoffMs(failed.length, retry);
}

function periodOf(atMs: number, intervalMs: number, { startTimeMs }: BackupPolicy): number {
  return Math.floor((atMs - FIRST_SUNDAY_MS - startTimeMs) / intervalMs);
}

/** Returns the backups that outlive `keep_for`: those marked to keep, the monthly ones, and the newest tested one. */
function longTermBackups(archive: WalArchive, { keepMonthly }: BackupPolicy, nowMs: number): BaseBackup[] {
  const intact = intactBackups(archive).filter(({ isAbandoned }) => !isAbandoned);
  const monthOf = (atMs: number): number => 12 * new Date(atMs).getUTCFullYear() + new Date(atMs).getUTCMonth();
  const byMonth = Map.groupBy(intact.filter(({ parent }) => parent === null), ({ endedAtMs }) => monthOf(endedAtMs));
  return [
    ...archive.backups.filter(({ isKept }) => isKept),
    ...[...byMonth].flatMap(([month, fulls]) => monthOf(nowMs) - month < keepMonthly ? fulls.slice(0, 1) : []),
    ...intact.filter(({ isTested }) => isTested).slice(-1),
  ];
}

/**
 * Returns the next retention step, or null if there is none. A backup that neither `keep_for` nor `keep_full` requires
 * is deleted. If it is a long-term backup, it is trimmed instead: it stays, but the WAL after it may expire.
 */
export function dueExpiry(archive: WalArchive, policy: BackupPolicy, nowMs: number): BackupChange | null {
  const { backups } = archive;
  const usable = intactBackups(archive).filter(({ isAbandoned, isStandalone }) => !isAbandoned && !isStandalone);

  const byAge = usable.findLast(({ endedAtMs }) => endedAtMs <= nowMs - policy.keepForMs);
  const fulls = usable.filter(({ parent }) => parent === null);
  // With too few intact backups all are retained, except standalone ones, which have already left the window.
  const byNumber = fulls.at(-policy.keepFull);
  const firstRetained = byAge && byNumber ? Math.min(backups.indexOf(byAge), backups.indexOf(byNumber)) : 0;

  const withParents = (children: readonly BaseBackup[]): Set<string> => {
    const needed = new Set(children.map(({ id }) => id));
    for (const { id, parent } of backups.toReversed()) {
      if (needed.has(id) && parent !== null) needed.add(parent);
    }
    return needed;
  };
  const recent = withParents(backups.slice(firstRetained).filter(({ isStandalone }) => !isStandalone));
  const longTerm = withParents(longTermBackups(archive, policy, nowMs));
  const old = backups.filter(({ id }) => !recent.has(id));

  const expired = old.filter(({ id }) => !longTerm.has(id)).map(({ id }) => id);
  if (expired.length > 0) return whyNotDelete(archive, expired) === null ? { type: "delete", ids: expired } : null;

  const trimmed = old.filter(({ isStandalone }) => !isStandalone).map(({ id }) => id);
  return trimmed.length > 0 && usable.some(({ id }) => recent.has(id)) ? { type: "trim", ids: trimmed } : null;
}

/**
 * Returns an archive from before a major upgrade that may expire, because the current archive alone satisfies the
 * retention policy. The caller must ensure that the upgrade can no longer be rolled back.
 */
export function dueFormerArchive(
  { archive, former }: ArchiveState,
  policy: BackupPolicy,
  nowMs: number,
): FormerArchive | null {
  const current = archive ? currentBackups(archive) : [];
  const sinceMs = nowMs - policy.keepForMs;
  const fulls = current.filter(({ parent }) => parent === null);
  if (!archive || fulls.length < policy.keepFull || !current.some(({ endedAtMs }) => endedAtMs <= sinceMs)) return null;

  // The former archive's tested backup is retained only until the current archive has one.
  const isAnyTested = intactBackups(archive).some(({ isTested }) => isTested);
  return former.find((old) => {
    const backups = old.backups.map((backup) => isAnyTested ? { ...backup, isTested: false } : backup);
    return old.major < archive.major && old.position.atMs <= sinceMs &&
      longTermBackups({ ...old, backups }, policy, nowMs).length === 0;
  }) ?? null;
}
