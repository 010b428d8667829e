/**
 * Searches a repository for the archive that can satisfy a restore request. It refuses to guess: if several archives
 * fit, the operator has to name one.
 *
 * @module
 */
import { formatLsn, type Lsn } from "../../../base/mod.ts";
import {
  type ArchiveContent,
  backupChain,
  type BaseBackup,
  contentOnTimeline,
  findBackup,
  listRanges,
  listWalFolders,
  newestBackupBefore,
  nullIfDamaged,
  type ObjectStore,
  planRestore,
  readArchiveContent,
  type RestorePlan,
  type RestoreTarget,
} from "../../../pg/backup/archive/mod.ts";
import { describeArchives, findLastOfUpgrades } from "../repository/archives.ts";
import type { Waivers } from "../repository/envelope.ts";
import type { BackupRepository } from "../repository/repository.ts";

/** An operator's restore request. */
export interface RestoreChoice extends Waivers {
  readonly to: RestoreTarget;
  /** An archive's ID; null to search all of the repository. */
  readonly archive: string | null;
  /** The backup to begin with; null for the newest that fits. */
  readonly from: string | null;
  /** An abandoned timeline to follow; by default that of the wanted time, or else the newest with WAL. */
  readonly timeline?: number | null;
  /** Whether "latest" may stop at missing or damaged WAL. */
  readonly allowShort?: boolean;
  /**
   * The archived position according to a running cluster. An idle cluster uploads nothing, so this may be later than
   * what the repository shows.
   */
  readonly known?: {
    readonly archive: string;
    /** 0 for an archive from before a major upgrade. */
    readonly timeline: number;
    readonly lsn: Lsn;
    readonly atMs: number;
    /** The IDs of the backups in which it has found a defect. */
    readonly damaged?: readonly string[];
  };
}

/** An archive that can reach the recovery target, and how. */
interface PlannedArchive {
  readonly content: ArchiveContent;
  readonly plan: RestorePlan;
}

/** Returns the chain of the requested backup, or else all backups that are not known to be damaged. */
function eligibleBackups({ backups }: ArchiveContent, { from, known }: RestoreChoice): BaseBackup[] {
  if (from === null) return backups.filter(({ id }) => !known?.damaged?.includes(id));
  const requested = findBackup(backups, from);
  return requested ? backupChain(backups, requested) : [];
}

/**
 * The timeline that has the latest state if the newest history has no WAL of its own; otherwise null. Such a history
 * may belong to a timeline that the cluster never adopted, and following it would omit every commit after its fork.
 */
function timelineBeyondUnusedFork(content: ArchiveContent, { known }: RestoreChoice): number | null {
  const { wal, ranges, backups, abandoned, identity } = content;
  // If the cluster has archived on a newer timeline, its WAL is missing, and that must be reported.
  const confirmed = known?.archive === identity.id ? [known] : [];
  const lastUsed = Math.max(...new Set([...ranges, ...backups, ...confirmed].map(({ timeline }) => timeline)));
  const isAncestor = wal.history.some(({ timeline }) => timeline === lastUsed);
  return isAncestor && abandoned.some(({ timeline }) => timeline === lastUsed) ? lastUsed : null;
}

async function planChoice(content: ArchiveContent, choice: RestoreChoice): Promise<RestorePlan | null> {
  const { to, known } = choice;
  const timeline = choice.timeline ?? (to.kind === "latest" ? timelineBeyondUnusedFork(content, choice) : null);
  const followed = timeline === null ? content : contentOnTimeline(content, timeline);
  if (followed === null) return null;
  const usable = { ...followed, backups: eligibleBackups(content, choice) };
  const plan = await planRestore(usable, to);
  if (plan) return plan;

  // A time after the last upload is still reachable if the cluster confirms that it has been idle since.
  if (to.kind !== "time" || known?.archive !== content.identity.id) return null;
  const isTimeConfirmed = to.atMs <= known.atMs;
  if (!isTimeConfirmed) return null;

  const latest = await planRestore(usable, { kind: "latest" });
  if (!latest) return null;
  const hasAllArchivedWal = latest.stretch.endLsn >= known.lsn;
  const isBackupOldEnough = latest.backup.endedAtMs <= to.atMs;
  return hasAllArchivedWal && isBackupOldEnough ? { ...latest, stop: to } : null;
}

/** Reads an archive and plans the restore. Returns null if it can't reach the recovery target. */
async function planInArchive(store: ObjectStore, choice: RestoreChoice): Promise<PlannedArchive | null> {
  // Listings are slow, so first try only the most likely backup.
  let likely: BaseBackup | null = null;
  const partial = await readArchiveContent(store, (backups) => {
    likely = choice.from === null ? newestBackupBefore(backups, choice.to) : findBackup(backups, choice.from);
    return likely;
  });
  if (partial === null) return null;
  if (likely !== null) {
    const plan = await planChoice(partial, choice);
    // Only that backup was checked for missing objects, so a plan with any other needs the full listing.
    if (plan !== null && plan.backup === likely) return { content: partial, plan };
  }

  const content = await readArchiveContent(store);
  if (content === null) return null;
  const plan = await planChoice(content, choice);
  return plan === null ? null : { content, plan };
}

function describeRecoveryTarget(to: RestoreTarget): string {
  switch (to.kind) {
    case "latest":
      return "the latest state";
    case "time":
      return new Date(to.atMs).toISOString();
    case "lsn":
      return formatLsn(to.lsn);
    case "name":
      return `a backup or restore point named ${to.name}`;
  }
}

/** Whether WAL was archived after a time. Only the last two folders are listed. */
async function hasWalAfter(store: ObjectStore, timeMs: number): Promise<boolean> {
  const folders = await listWalFolders(store);
  const ranges = await listRanges(store, folders.slice(-2));
  return ranges.some(({ atMs }) => atMs > timeMs);
}

/** Finds the one archive among `ids` that can reach the recovery target. Throws if there are none or several. */
export async function chooseArchive(
  name: string,
  repository: BackupRepository,
  ids: readonly string[],
  choice: RestoreChoice,
): Promise<PlannedArchive> {
  const { to, from } = choice;
  const ambiguityError = async (): Promise<Error> =>
    new Error(
      `${name} has several archives, which may belong to different copies of the cluster, ` +
        "so the recovery target does not select one. Choose one with --archive:" +
        await describeArchives(repository, ids),
    );

  // Several archives are unambiguous only if they are one cluster's, before and after major upgrades.
  const current = ids.length > 1 ? await findLastOfUpgrades(repository, ids) : null;
  if (ids.length > 1 && current === null) throw await ambiguityError();

  let chosen: PlannedArchive | null = null;
  for (const id of ids) {
    const store = repository.archive(id);
    const isFormer = current !== null && id !== current.id;
    if (isFormer) {
      // If the old archive has grown since the upgrade, a clone was upgraded while the original kept running. Either
      // could be the cluster that the operator means.
      if (await hasWalAfter(store, current.beganAtMs)) throw await ambiguityError();
      // The latest state is in the current archive, unless the operator names a backup to start from.
      if (to.kind === "latest" && from === null) continue;
    }

    // A former archive may have a retired key, which must not prevent restores from the current one.
    const reading = planInArchive(store, choice);
    const candidate = await (isFormer ? reading.catch(nullIfDamaged) : reading);
    if (candidate === null) continue;
    if (chosen) throw await ambiguityError();
    chosen = candidate;
  }
  if (chosen) return chosen;

  const wanted = describeRecoveryTarget(to) + (from === null ? "" : ` starting from backup ${from}`);
  const hint = current
    ? "\nRestoring from an archive that predates a major upgrade or its rollback requires --archive"
    : "";
  throw new Error(
    `Cannot restore ${wanted} from ${name}. Available recovery ` +
      `windows:${await describeArchives(repository, ids)}${hint}`,
  );
}
