/**
 * The retention policy. These pure functions tell the primary which backups and former archives have expired.
 *
 * Recent backups, as set by `keep_for` and `keep_full`, retain all later WAL for point-in-time recovery. An older
 * backup is deleted, unless it is a long-term one. That becomes standalone: it retains only the WAL that makes it
 * consistent. An abandoned backup is on a timeline that a failover has left behind.
 *
 * @module
 */
import { currentBackups, intactBackups, whyNotDelete } from "./catalog.ts";
import type { ArchiveState, BackupChange, BackupPolicy, BaseBackup, FormerArchive, WalArchive } from "./types.ts";

function monthOf(atMs: number): number {
  const date = new Date(atMs);
  return 12 * date.getUTCFullYear() + date.getUTCMonth();
}

/**
 * Returns the time from which ages are measured: the earliest of the clock and the starts of the last two backups. A
 * clock that jumps ahead makes a backup due at once, so the newest backup alone would confirm the wrong time.
 */
function confirmedTimeMs({ backups }: WalArchive, nowMs: number): number {
  return Math.min(nowMs, backups.at(-1)?.startedAtMs ?? 0, backups.at(-2)?.startedAtMs ?? 0);
}

/** Returns the start of the recovery window. Without `keep_for`, no clock is involved and nothing is within it. */
function windowStartMs({ keepForMs }: BackupPolicy, confirmedMs: number): number {
  return keepForMs === 0 ? Infinity : confirmedMs - keepForMs;
}

/** Returns the newest backup that ended by a time. Its predecessor must agree, as a clock may have been behind. */
function lastBackupBy(backups: readonly BaseBackup[], atMs: number): BaseBackup | undefined {
  return backups.findLast(({ endedAtMs }, index) => Math.max(endedAtMs, backups[index - 1]?.endedAtMs ?? 0) <= atMs);
}

function isFull({ parent }: BaseBackup): boolean {
  return parent === null;
}

/** Returns the IDs of some backups, and of all that they build on. */
function withAncestors({ backups }: WalArchive, children: readonly BaseBackup[]): Set<string> {
  const needed = new Set(children.map(({ id }) => id));
  // Parents precede their children, so one pass from the end reaches all ancestors.
  for (const { id, parent } of backups.toReversed()) {
    if (needed.has(id) && parent !== null) needed.add(parent);
  }
  return needed;
}

/** Returns the first full backup of each month that `keep_monthly` covers. */
function monthlyBackups(backups: readonly BaseBackup[], keepMonthly: number, confirmedMs: number): BaseBackup[] {
  // Each change of month counts, so that a backup with a wrong date does not displace the first one of that month.
  return backups.filter(isFull).filter(({ endedAtMs }, index, fulls) => {
    const month = monthOf(endedAtMs);
    const isFirst = month !== monthOf(fulls[index - 1]?.endedAtMs ?? 0);
    return isFirst && keepMonthly > 0 && monthOf(confirmedMs) - month < keepMonthly;
  });
}

/** Returns the backups that outlive `keep_for`: those marked to keep, the monthly ones, and the newest tested one. */
function longTermBackups(archive: WalArchive, { keepMonthly }: BackupPolicy, confirmedMs: number): BaseBackup[] {
  const all = archive.backups.filter(({ isAbandoned }) => !isAbandoned);
  const intact = intactBackups(archive).filter(({ isAbandoned }) => !isAbandoned);
  // A damaged monthly backup stays beside its substitute. Its objects may come back, as after a move to a copy, and
  // deleting it would also remove the warning about it.
  const monthly = [all, intact].flatMap((backups) => monthlyBackups(backups, keepMonthly, confirmedMs));
  const permanent = archive.backups.filter(({ isKept }) => isKept);
  const newestTested = intact.filter(({ isTested }) => isTested).slice(-1);
  return [...permanent, ...monthly, ...newestTested];
}

/** Returns the index of the oldest backup that `keep_for` or `keep_full` requires. `usable` is part of `backups`. */
function firstRecentIndex(
  backups: readonly BaseBackup[],
  usable: readonly BaseBackup[],
  policy: BackupPolicy,
  confirmedMs: number,
): number {
  // To restore the oldest time within `keep_for`, the last backup before that time is needed.
  const oldestByAge = lastBackupBy(usable, windowStartMs(policy, confirmedMs));
  const oldestByCount = usable.filter(isFull).at(-policy.keepFull);
  // Until the usable backups satisfy both settings, none is too old.
  if (!oldestByAge || !oldestByCount) return 0;
  return Math.min(backups.indexOf(oldestByAge), backups.indexOf(oldestByCount));
}

/**
 * Returns the next retention step, or null if there is none. A backup that neither `keep_for` nor `keep_full` requires
 * is deleted. If it is a long-term backup, it is trimmed instead: it stays, but the WAL after it may expire.
 */
export function dueExpiry(archive: WalArchive, policy: BackupPolicy, nowMs: number): BackupChange | null {
  const { backups } = archive;
  const usable = intactBackups(archive).filter(({ isAbandoned, isStandalone }) => !isAbandoned && !isStandalone);

  const confirmedMs = confirmedTimeMs(archive, nowMs);
  const firstRetained = firstRecentIndex(backups, usable, policy, confirmedMs);
  const recent = withAncestors(archive, backups.slice(firstRetained).filter(({ isStandalone }) => !isStandalone));
  const longTerm = withAncestors(archive, longTermBackups(archive, policy, confirmedMs));
  const old = backups.filter(({ id }) => !recent.has(id));

  // Deletion comes first, so that only long-term backups remain to be trimmed. If it is blocked, as by an active job, a
  // later call tries again.
  const expired = old.filter(({ id }) => !longTerm.has(id)).map(({ id }) => id);
  if (expired.length > 0) return whyNotDelete(archive, expired) === null ? { type: "delete", ids: expired } : null;

  // Trimming gives up point-in-time recovery from these backups, so a recent one must provide it.
  const trimmed = old.filter(({ isStandalone }) => !isStandalone).map(({ id }) => id);
  const hasUsableRecent = usable.some(({ id }) => recent.has(id));
  return trimmed.length > 0 && hasUsableRecent ? { type: "trim", ids: trimmed } : null;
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
  if (archive === null) return null;
  const current = currentBackups(archive);
  const confirmedMs = confirmedTimeMs(archive, nowMs);
  const sinceMs = windowStartMs(policy, confirmedMs);
  const fulls = current.filter(isFull);
  const coversKeepFor = lastBackupBy(current, sinceMs) !== undefined;
  if (fulls.length < policy.keepFull || !coversKeepFor) return null;

  // The former archive's tested backup is retained only until the current archive has one.
  const isAnyTested = intactBackups(archive).some(({ isTested }) => isTested);
  return former.find((old) => {
    const backups = old.backups.map((backup) => isAnyTested ? { ...backup, isTested: false } : backup);
    const isOlderMajor = old.major < archive.major;
    const isPastKeepFor = old.position.atMs <= sinceMs;
    const hasLongTermBackup = longTermBackups({ ...old, backups }, policy, confirmedMs).length > 0;
    return isOlderMajor && isPastKeepFor && !hasLongTermBackup;
  }) ?? null;
}
