/**
 * Plans a restore: chooses the base backup to start from and the WAL to replay for a recovery target. The input is an
 * {@linkcode ArchiveContent}, so planning works without a cluster.
 *
 * @module
 */
import type { Lsn } from "../../../base/mod.ts";
import { backupChain, findBackup, hasGapWithin, intactBackups } from "./catalog.ts";
import { type ArchiveContent, contentOnTimeline } from "./content.ts";
import { headOfHistory, timelineEndLsn } from "./history.ts";
import { historyKey } from "./layout.ts";
import { ArchiveDamage, type ObjectStore } from "./object_store.ts";
import type { BaseBackup, WalArchive } from "./types.ts";
import type { ArchivedWal, WalStretch } from "./wal.ts";
import { WalScanner } from "./wal_records.ts";

/** Where recovery stops: after the last commit up to a time, or before a position. */
export type RecoveryStop =
  | { readonly kind: "latest" }
  | { readonly kind: "time"; readonly atMs: number }
  | { readonly kind: "lsn"; readonly lsn: Lsn };

/** A recovery target. A name is that of a backup, or one given to `pg_create_restore_point()`. */
export type RestoreTarget = RecoveryStop | { readonly kind: "name"; readonly name: string };

/** The backups to unpack and the WAL to replay in order to reach a recovery target. */
export interface RestorePlan {
  readonly store: ObjectStore;
  readonly backup: BaseBackup;
  /** `backup` and its ancestors, starting with the full backup. */
  readonly chain: readonly BaseBackup[];
  readonly wal: ArchivedWal;
  /** The contiguous WAL that can be replayed after the backup. */
  readonly stretch: WalStretch;
  readonly stop: RecoveryStop;
  /** Whether a damaged object ends a restore of the latest state, instead of failing it. */
  readonly mayEndEarly?: boolean;
}

/** Returns the newest backup that ends before a recovery target. A restore usually starts from it. */
export function newestBackupBefore(backups: readonly BaseBackup[], target: RestoreTarget): BaseBackup | null {
  switch (target.kind) {
    case "latest":
      return backups.at(-1) ?? null;
    case "time":
      return backups.findLast(({ endedAtMs }) => endedAtMs <= target.atMs) ?? null;
    case "lsn":
      return backups.findLast(({ endLsn }) => endLsn <= target.lsn) ?? null;
    case "name":
      return findBackup(backups, target.name);
  }
}

/**
 * Returns a plan for each restorable backup, oldest first, whether or not it reaches `stop`. The plans refer to the
 * given backup and stretch objects, so those can be compared by identity.
 */
export function plansOf(
  { store, backups, wal }: Pick<ArchiveContent, "store" | "backups" | "wal">,
  stop: RecoveryStop,
): RestorePlan[] {
  const plans: RestorePlan[] = [];
  for (const backup of backups) {
    // The WAL must be contiguous from the header of the backup's first segment to the backup's end.
    const firstLsn = backup.startLsn - backup.startLsn % wal.segmentBytes;
    const stretch = wal.stretches.find(({ startLsn, endLsn }) => startLsn <= firstLsn && endLsn >= backup.endLsn);
    if (!stretch) continue;

    const chain = backupChain(backups, backup);
    const hasAllAncestors = chain.length > 0;
    const isOnHistory = backup.endLsn <= timelineEndLsn(wal.history, backup.timeline);
    if (hasAllAncestors && isOnHistory) plans.push({ store, backup, chain, wal, stretch, stop });
  }
  return plans;
}

/** Whether the stop lies between the end of the backup, where it becomes consistent, and the end of its WAL. */
function reachesStop({ backup, stretch, stop }: RestorePlan): boolean {
  switch (stop.kind) {
    case "latest":
      return true;
    case "time":
      return backup.endedAtMs <= stop.atMs && stop.atMs <= stretch.atMs;
    case "lsn":
      return backup.endLsn <= stop.lsn && stop.lsn <= stretch.endLsn;
  }
}

/** Chooses the newest backup from which a recovery target can be reached. Returns null if there is none. */
export async function planRestore(content: ArchiveContent, target: RestoreTarget): Promise<RestorePlan | null> {
  if (target.kind === "time") return planTime(content, target);
  if (target.kind !== "name") return plansOf(content, target).findLast(reachesStop) ?? null;

  const named = findBackup(content.backups, target.name);
  if (!named) return await planRestorePoint(content, target.name);
  // A backup is restored on its own timeline, which a failover may have abandoned since.
  const onTimeline = contentOnTimeline(content, named.timeline);
  if (onTimeline === null) return null;
  return plansOf(onTimeline, { kind: "lsn", lsn: named.endLsn }).find(({ backup }) => backup === named) ?? null;
}

/** Plans a restore to a time, on the timeline that the primary had then, even if a failover has abandoned it since. */
function planTime(content: ArchiveContent, stop: RecoveryStop & { kind: "time" }): RestorePlan | null {
  const newest = headOfHistory(content.wal.history).timeline;
  const abandoned = content.abandoned.findLast(({ timeline, fromMs, untilMs }) =>
    timeline < newest && fromMs <= stop.atMs && stop.atMs < untilMs
  );
  if (!abandoned) return plansOf(content, stop).findLast(reachesStop) ?? null;

  const onTimeline = contentOnTimeline(content, abandoned.timeline);
  if (onTimeline === null) {
    throw new ArchiveDamage(
      `The recovery target may be on timeline ${abandoned.timeline}, but its history file is missing or ` +
        `corrupted. Recover the object ${content.identity.id}/${historyKey(abandoned.timeline)}, or use --timeline ` +
        `${newest} to restore without the commits of that timeline`,
    );
  }
  // For a time between the end of the timeline's WAL and the next promotion, the end of that WAL is the best state.
  const reachesTimelineEnd = ({ backup, stretch }: RestorePlan): boolean =>
    backup.endedAtMs <= stop.atMs && stretch === onTimeline.wal.stretches.at(-1);
  return plansOf(onTimeline, stop).findLast((plan) => reachesStop(plan) || reachesTimelineEnd(plan)) ?? null;
}

/** The recovery targets that one backup serves: from its end to the end of the next backup, or of its WAL. */
interface RestoreWindow {
  readonly plan: RestorePlan;
  readonly untilLsn: Lsn;
  readonly untilMs: number;
}

function windowOf(plan: RestorePlan, next: BaseBackup | undefined): RestoreWindow {
  const { endLsn, atMs } = plan.stretch;
  if (!next) return { plan, untilLsn: endLsn, untilMs: atMs };
  return { plan, untilLsn: Math.min(endLsn, next.endLsn), untilMs: Math.min(atMs, next.endedAtMs) };
}

/**
 * Plans a scheduled test restore, to a random time within the oldest trusted backup chain, and after an incremental
 * backup if the chain has one. That chain is chosen because no other test restores it.
 *
 * @param random A number from 0 to less than 1.
 */
export function planRandomRestore(content: ArchiveContent, archive: WalArchive, random: number): RestorePlan | null {
  const trusted = intactBackups(archive).filter(({ isStandalone, hasOldKey }) => !isStandalone && !hasOldKey);
  const plans = plansOf(content, { kind: "latest" }).filter(({ backup }) => findBackup(trusted, backup.id));

  const windows = plans
    .map((plan, index) => windowOf(plan, plans[index + 1]?.backup))
    .filter(({ plan, untilLsn }) => !hasGapWithin(archive, plan.backup.startLsn, untilLsn));
  const oldestFull = windows[0]?.plan.chain[0];
  const oldestChain = windows.filter(({ plan }) => plan.chain[0] === oldestFull);
  const choices = oldestChain.length > 1 ? oldestChain.slice(1) : oldestChain;

  // The integer part selects the window, and the fraction selects the time within it.
  const scaled = random * choices.length;
  const chosen = choices[Math.floor(scaled)];
  if (!chosen) return null;
  const { plan, untilMs } = chosen;

  const { endedAtMs, endLsn } = plan.backup;
  const lengthMs = untilMs - endedAtMs;
  const atMs = endedAtMs + Math.floor((scaled % 1) * lengthMs);
  return { ...plan, stop: lengthMs > 0 ? { kind: "time", atMs } : { kind: "lsn", lsn: endLsn } };
}

/** Reads the WAL after each backup, the newest first, to find the last restore point of that name. */
async function planRestorePoint(content: ArchiveContent, name: string): Promise<RestorePlan | null> {
  const { segmentBytes, readSegment } = content.wal;
  // The WAL from this position on was already searched for a newer backup.
  let searchedLsn = Infinity;
  for (const plan of plansOf(content, { kind: "latest" }).toReversed()) {
    const { backup } = plan;
    const { endLsn } = plan.stretch;
    const scanner = new WalScanner();
    let lsn = 0;
    const searchEndLsn = Math.min(endLsn, searchedLsn);
    for (let segment = Math.floor(backup.endLsn / segmentBytes); segment * segmentBytes < searchEndLsn; segment++) {
      const records = scanner.scan(await readSegment(segment, endLsn), segment * segmentBytes, endLsn);
      lsn = records.findLast(({ kind, text }) => kind === "restore_point" && text === name)?.lsn ?? lsn;
    }
    // Recovery can't stop before the backup is consistent. An earlier restore point needs an older backup.
    if (lsn >= backup.endLsn) return { ...plan, stop: { kind: "lsn", lsn } };
    searchedLsn = backup.endLsn;
  }
  return null;
}
