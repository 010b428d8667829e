import { backoffMs, type Lsn } from "../../../base/mod.ts";
import type {
  ArchiveState,
  BackupChange,
  BackupJob,
  BackupPolicy,
  BackupTask,
  BaseBackup,
  Defect,
  FormerArchive,
  WalArchive,
  WalSpan,
} from "./types.ts";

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

export function overlaps({ fromLsn, toLsn }: WalSpan, startLsn: Lsn, endLsn: Lsn): boolean {
  return fromLsn < endLsn && toLsn > startLsn;
}

/** The WAL that makes a backup consistent. It begins with a segment, because PostgreSQL reads its header. */
export function walOfBackup({ segmentBytes }: WalArchive, { startLsn, endLsn }: BaseBackup): WalSpan {
  return { fromLsn: startLsn - startLsn % segmentBytes, toLsn: endLsn };
}

/** The defects that still matter. */
export function defectsOf(archive: WalArchive): Defect[] {
  const { backups, missing, damaged } = archive;
  const unrestored = backups.flatMap(({ id, damage }): Defect[] => damage ? [{ kind: "backup", id, why: damage }] : []);
  return [...missing, ...damaged, ...unrestored].filter((defect) => {
    if (defect.kind === "backup") return backups.some(({ id }) => id === defect.id);
    return defect.kind === "copy" || defect.toLsn > oldestNeededLsn(archive) ||
      backups.some(({ startLsn, endLsn }) => overlaps(defect, startLsn, endLsn));
  });
}

/** Whether WAL between two positions was given up, or is missing or damaged in the target. */
export function hasGapWithin({ gaps, missing, damaged }: WalArchive, startLsn: Lsn, endLsn: Lsn): boolean {
  return [...gaps, ...missing, ...damaged].some((one) => "toLsn" in one && overlaps(one, startLsn, endLsn));
}

/** The backups of which nothing is known to be missing or damaged: nor of their WAL, nor of those that they build on. */
export function intactBackups(archive: WalArchive): BaseBackup[] {
  const unsound = new Set(defectsOf(archive).flatMap((one) => one.kind === "backup" ? one.id : []));
  for (const { id, parent } of archive.backups) if (parent !== null && unsound.has(parent)) unsound.add(id);
  return archive.backups.filter(({ id, isAbandoned, startLsn, endLsn }) =>
    !unsound.has(id) && (isAbandoned || !hasGapWithin(archive, startLsn, endLsn))
  );
}

/**
 * The parent of an incremental backup of a data directory; null if the backup must be full. A corrupt page of the parent
 * would stay in the chain, and so would an undetected one of another data directory.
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
  // A damaged backup protects nothing, and may be what fills the repository.
  const restorable = intactBackups(archive).filter(({ isAbandoned }) => !isAbandoned);
  const isDeleted = (backup?: BaseBackup): boolean => backup !== undefined && ids.includes(backup.id);
  // After a gap no backup reaches the present, and a full repository accepts no new one.
  if (isDeleted(restorable.at(-1)) && currentBackups({ ...archive, backups }).length === 0) {
    return "It is the newest restorable backup; run pgraft ctl backup create --full first";
  }
  if (isDeleted(restorable.findLast(({ isTested }) => isTested))) {
    return "It is the newest tested backup; test a newer one with pgraft ctl backup verify first";
  }
  return null;
}

/** Before this position only standalone backups need WAL. */
export function oldestNeededLsn(archive: WalArchive): Lsn {
  const whole = archive.backups.filter(({ isStandalone }) => !isStandalone);
  if (whole.every(({ isAbandoned }) => isAbandoned)) return 0;
  return Math.min(...whole.map((one) => walOfBackup(archive, one).fromLsn));
}

/** The most careful of the members' settings, so that a failover never lets a backup expire. Null without a target. */
export function commonBackupPolicy({ targets }: ArchiveState, members: readonly number[]): BackupPolicy | null {
  const policies = members.flatMap((id) => targets[id]?.policy ?? []);
  if (policies.length === 0) return null;
  const most = (key: keyof BackupPolicy): number => Math.max(...policies.map((one) => one[key]));
  const shortest = (key: keyof BackupPolicy): number => Math.min(...policies.map((one) => one[key] || most(key)));
  return {
    uploadIntervalMs: most("uploadIntervalMs"),
    intervalMs: shortest("intervalMs"),
    startTimeMs: most("startTimeMs"),
    fullIntervalMs: shortest("fullIntervalMs"),
    testIntervalMs: shortest("testIntervalMs"),
    keepForMs: most("keepForMs"),
    keepFull: most("keepFull"),
    keepMonthly: most("keepMonthly"),
    auditIntervalMs: shortest("auditIntervalMs"),
  };
}

/** The backups, or the test restores, that have failed since the last one that worked. */
export function failedBackupJobs({ jobs }: WalArchive, kind: "backup" | "test"): BackupJob[] {
  const ended = jobs.filter(({ task, endedAtMs }) =>
    endedAtMs !== null && (task.kind === "test") === (kind === "test")
  );
  return ended.slice(ended.findLastIndex(({ state }) => state === "done") + 1);
}

/**
 * Returns the job that is due. None is while another runs, or while WAL can't be archived.
 *
 * Time is divided into periods of each interval, and a job is due if its last success was in another period. After
 * failures it backs off. A backup goes before a test, except that a due test gets its turn after a backup that has
 * ended in the present period. A backup is incremental, unless there is no sound one to build on, its chain's full
 * backup is from another period, or backups have failed repeatedly.
 */
export function dueBackupTask(archive: WalArchive, policy: BackupPolicy, nowMs: number): BackupTask | null {
  if (activeBackupJob(archive) !== null || archive.trouble !== null) return null;
  // "Not equal", so that one job under a clock that ran ahead does not stop the schedule.
  const isDue = (lastMs: number | undefined, intervalMs: number): boolean =>
    intervalMs > 0 &&
    (lastMs === undefined || periodOf(lastMs, intervalMs, policy) !== periodOf(nowMs, intervalMs, policy));
  const mayTry = (failed: readonly BackupJob[], retry: typeof TEST_RETRY): boolean =>
    failed.length === 0 || Math.abs(nowMs - (failed.at(-1)?.endedAtMs ?? 0)) >= backoffMs(failed.length, retry);
  const last = newestBackup(archive);
  // An older backup may still reach the present, but a restore without the cluster would begin with the damaged one.
  const newest = last && intactBackups(archive).includes(last) ? trustedBackup(archive) : null;
  const failedTests = failedBackupJobs(archive, "test");
  const isTestDue = newest && isDue(archive.tested?.atMs, policy.testIntervalMs) && mayTry(failedTests, TEST_RETRY);
  // Backups that take longer than their interval must leave room for a test.
  const isTestsTurn = isTestDue && archive.jobs.at(-1)?.task.kind !== "test" &&
    !isDue(newest.endedAtMs, policy.intervalMs);
  // A cluster that has left an archive needs a backup in the new one, even without a schedule.
  const isBackupDue = isDue(newest?.startedAtMs, policy.intervalMs) || archive.origin !== null && last === null;
  if (
    !isTestsTurn && isBackupDue &&
    mayTry(failedBackupJobs(archive, "backup"), BACKUP_RETRY)
  ) {
    const [full] = newest ? backupChain(archive.backups, newest) : [];
    const isFull = failedBackupJobs(archive, "backup").length >= REPEATED_FAILURES ||
      isDue(full?.startedAtMs, policy.fullIntervalMs);
    return { kind: isFull ? "full" : "incremental", name: null };
  }
  return isTestDue ? { kind: "test", backup: null, isScheduled: true } : null;
}

function periodOf(atMs: number, intervalMs: number, { startTimeMs }: BackupPolicy): number {
  return Math.floor((atMs - FIRST_SUNDAY_MS - startTimeMs) / intervalMs);
}

/** The backups that stay past `keep_for`: by an operator's wish, one for each month, and the newest that passed a test. */
function longTermBackups(archive: WalArchive, { keepMonthly }: BackupPolicy, nowMs: number): BaseBackup[] {
  const sound = intactBackups(archive).filter(({ isAbandoned }) => !isAbandoned);
  const monthOf = (atMs: number): number => 12 * new Date(atMs).getUTCFullYear() + new Date(atMs).getUTCMonth();
  const byMonth = Map.groupBy(sound.filter(({ parent }) => parent === null), ({ endedAtMs }) => monthOf(endedAtMs));
  return [
    ...archive.backups.filter(({ isKept }) => isKept),
    ...[...byMonth].flatMap(([month, fulls]) => monthOf(nowMs) - month < keepMonthly ? fulls.slice(0, 1) : []),
    ...sound.filter(({ isTested }) => isTested).slice(-1),
  ];
}

/**
 * What to do about the backups that are needed neither for a time within `keepForMs`, nor for the number of full
 * backups; null for nothing. Only sound backups count for these.
 */
export function dueExpiry(archive: WalArchive, policy: BackupPolicy, nowMs: number): BackupChange | null {
  const { backups } = archive;
  const usable = intactBackups(archive).filter(({ isAbandoned, isStandalone }) => !isAbandoned && !isStandalone);
  const byAge = usable.findLast(({ endedAtMs }) => endedAtMs <= nowMs - policy.keepForMs);
  const fulls = usable.filter(({ parent }) => parent === null);
  // With too few, all stay. Only standalone backups, which have expired before, may then still go.
  const byNumber = fulls.at(-policy.keepFull);
  const first = byAge && byNumber ? Math.min(backups.indexOf(byAge), backups.indexOf(byNumber)) : 0;
  const withParents = (some: readonly BaseBackup[]): Set<string> => {
    const needed = new Set(some.map(({ id }) => id));
    for (const { id, parent } of backups.toReversed()) if (needed.has(id) && parent !== null) needed.add(parent);
    return needed;
  };
  const recent = withParents(backups.slice(first).filter(({ isStandalone }) => !isStandalone));
  const lasting = withParents(longTermBackups(archive, policy, nowMs));
  const old = backups.filter(({ id }) => !recent.has(id));
  const expired = old.filter(({ id }) => !lasting.has(id)).map(({ id }) => id);
  if (expired.length > 0) return whyNotDelete(archive, expired) === null ? { type: "delete", ids: expired } : null;
  const trimmed = old.filter(({ isStandalone }) => !isStandalone).map(({ id }) => id);
  return trimmed.length > 0 && usable.some(({ id }) => recent.has(id)) ? { type: "trim", ids: trimmed } : null;
}

/**
 * The archive from before a major upgrade that the present one has replaced for every purpose of the policy; null for
 * none. The caller knows that no upgrade can be rolled back.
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
  const isAnyTested = intactBackups(archive).some(({ isTested }) => isTested);
  return former.find((old) => {
    const backups = old.backups.map((one) => isAnyTested ? { ...one, isTested: false } : one);
    return old.major < archive.major && old.position.atMs <= sinceMs &&
      longTermBackups({ ...old, backups }, policy, nowMs).length === 0;
  }) ?? null;
}
