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

/** Returns the backups that outlive `keep_for`: those marked to keep, the monthly ones, and the newest tested one. */
function longTermBackups(archive: WalArchive, { keepMonthly }: BackupPolicy, nowMs: number): BaseBackup[] {
  const intact = intactBackups(archive).filter(({ isAbandoned }) => !isAbandoned);
  const byMonth = Map.groupBy(intact.filter(isFull), ({ endedAtMs }) => monthOf(endedAtMs));
  const monthly = [...byMonth]
    .filter(([month]) => monthOf(nowMs) - month < keepMonthly)
    .flatMap(([, fulls]) => fulls.slice(0, 1));
  const permanent = archive.backups.filter(({ isKept }) => isKept);
  const newestTested = intact.filter(({ isTested }) => isTested).slice(-1);
  return [...permanent, ...monthly, ...newestTested];
}

/** Returns the index of the oldest backup that `keep_for` or `keep_full` requires. `usable` is part of `backups`. */
function firstRecentIndex(
  backups: readonly BaseBackup[],
  usable: readonly BaseBackup[],
  policy: BackupPolicy,
  nowMs: number,
): number {
  // To restore the oldest time within `keep_for`, the last backup before that time is needed.
  const oldestByAge = usable.findLast(({ endedAtMs }) => endedAtMs <= nowMs - policy.keepForMs);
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

  const firstRetained = firstRecentIndex(backups, usable, policy, nowMs);
  const recent = withAncestors(archive, backups.slice(firstRetained).filter(({ isStandalone }) => !isStandalone));
  const longTerm = withAncestors(archive, longTermBackups(archive, policy, nowMs));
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
  const sinceMs = nowMs - policy.keepForMs;
  const fulls = current.filter(isFull);
  const coversKeepFor = current.some(({ endedAtMs }) => endedAtMs <= sinceMs);
  if (fulls.length < policy.keepFull || !coversKeepFor) return null;

  // The former archive's tested backup is retained only until the current archive has one.
  const isAnyTested = intactBackups(archive).some(({ isTested }) => isTested);
  return former.find((old) => {
    const backups = old.backups.map((backup) => isAnyTested ? { ...backup, isTested: false } : backup);
    const isOlderMajor = old.major < archive.major;
    const isPastKeepFor = old.position.atMs <= sinceMs;
    const hasLongTermBackup = longTermBackups({ ...old, backups }, policy, nowMs).length > 0;
    return isOlderMajor && isPastKeepFor && !hasLongTermBackup;
  }) ?? null;
}
