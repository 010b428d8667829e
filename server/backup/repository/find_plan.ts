/**
 * Turns an operator's restore request into a plan. It selects the archive, plans within it, and refuses to guess: an
 * ambiguous archive, or a "latest" state that is known to be incomplete, needs an explicit flag.
 *
 * @module
 */
import { formatLsn, type Lsn, messageOf } from "../../../base/mod.ts";
import {
  type ArchiveContent,
  ArchiveDamage,
  backupChain,
  type BackupKey,
  type BaseBackup,
  contentOnTimeline,
  describeAbandoned,
  findBackup,
  headOfHistory,
  listRanges,
  listWalFolders,
  newestBackupBefore,
  nullIfDamaged,
  type ObjectStore,
  planRestore,
  readArchiveContent,
  type RestorePlan,
  type RestoreTarget,
  type StoredIdentity,
  timelineEndLsn,
  whyShort,
} from "../../../pg/backup/archive/mod.ts";
import { describeArchives, findLastOfUpgrades, requireArchives } from "./archives.ts";
import type { Waivers } from "./envelope.ts";
import { readEndNotice } from "./marker.ts";
import { type BackupRepository, openForRestore, type RepositoryAccess } from "./repository.ts";

/** A plan, and what an operator should know about it. */
export interface FoundPlan {
  readonly plan: RestorePlan;
  readonly identity: StoredIdentity;
  readonly notes: readonly string[];
}

/** An operator's restore request. */
export interface RestoreChoice extends Waivers {
  readonly to: RestoreTarget;
  /** An archive's ID; null to search all of the repository. */
  readonly archive: string | null;
  /** The backup to begin with; null for the newest that fits. */
  readonly from: string | null;
  /** An abandoned timeline to follow; by default that of the wanted time, or else the newest. */
  readonly timeline?: number | null;
  /** Whether "latest" may stop at missing or damaged WAL. */
  readonly allowShort?: boolean;
  /**
   * The archived position according to a running cluster. An idle cluster uploads nothing, so this may be later than
   * what the repository shows.
   */
  readonly known?: {
    readonly archive: string;
    readonly lsn: Lsn;
    readonly atMs: number;
    /** The IDs of the backups in which it has found a defect. */
    readonly damaged?: readonly string[];
  };
}

interface Candidate {
  readonly content: ArchiveContent;
  readonly plan: RestorePlan | null;
}

interface ChosenArchive extends Candidate {
  readonly plan: RestorePlan;
}

/** Returns the chain of the requested backup, or else all backups that are not known to be damaged. */
function eligibleBackups({ backups }: ArchiveContent, { from, known }: RestoreChoice): BaseBackup[] {
  if (from === null) return backups.filter(({ id }) => !known?.damaged?.includes(id));
  const requested = findBackup(backups, from);
  return requested ? backupChain(backups, requested) : [];
}

async function planChoice(content: ArchiveContent, choice: RestoreChoice): Promise<RestorePlan | null> {
  const { to, timeline = null, known } = choice;
  const followed = timeline === null ? content : contentOnTimeline(content, timeline);
  if (followed === null) return null;
  const usable = { ...followed, backups: eligibleBackups(content, choice) };
  const plan = await planRestore(usable, to);
  if (plan) return plan;

  // A time after the last upload is still reachable if the cluster confirms that it has been idle since.
  if (to.kind !== "time" || known?.archive !== content.identity.id || to.atMs > known.atMs) return null;
  const latest = await planRestore(usable, { kind: "latest" });
  const isIdleSince = latest && latest.stretch.endLsn >= known.lsn && latest.backup.endedAtMs <= to.atMs;
  return isIdleSince ? { ...latest, stop: to } : null;
}

/** Reads an archive and plans the restore. Listings are slow, so it first tries only the most likely backup. */
async function readCandidate(store: ObjectStore, choice: RestoreChoice): Promise<Candidate | null> {
  let likely: BaseBackup | null = null;
  const partial = await readArchiveContent(store, (backups) => {
    likely = choice.from === null ? newestBackupBefore(backups, choice.to) : findBackup(backups, choice.from);
    return likely;
  });
  if (partial === null) return null;
  const plan = likely ? await planChoice(partial, choice) : null;
  if (plan?.backup === likely) return { content: partial, plan };

  const content = await readArchiveContent(store);
  return content && { content, plan: await planChoice(content, choice) };
}

/** Why a plan for the latest state ends before the archive did; null if nothing shows that. */
function findShortfall(content: ArchiveContent, plan: RestorePlan, choice: RestoreChoice): string | null {
  const { known, timeline = null } = choice;
  if (timeline !== null) return whyShort({ ...content, wal: plan.wal, abandoned: [] }, plan);
  if (known?.archive !== content.identity.id || plan.stretch.endLsn >= known.lsn) return whyShort(content, plan);
  return `The cluster has archived WAL up to ${formatLsn(known.lsn)}, ` +
    `but the target lacks it after ${formatLsn(plan.stretch.endLsn)}`;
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
async function chooseArchive(
  name: string,
  repository: BackupRepository,
  ids: readonly string[],
  choice: RestoreChoice,
): Promise<ChosenArchive> {
  const { to, from } = choice;
  const ambiguous = async (): Promise<Error> =>
    new Error(`${name} has several archives. Choose one with --archive:${await describeArchives(repository, ids)}`);
  const last = ids.length > 1 ? await findLastOfUpgrades(repository, ids) : null;
  if (ids.length > 1 && last === null) throw await ambiguous();

  let chosen: ChosenArchive | null = null;
  for (const id of ids) {
    const store = repository.archive(id);
    const isFormer = last !== null && id !== last.id;
    if (isFormer) {
      // If it has grown since the upgrade, only a copy of its cluster was upgraded.
      if (await hasWalAfter(store, last.beganAtMs)) throw await ambiguous();
      if (to.kind === "latest" && from === null) continue;
    }

    // A former archive may have a retired key, which must not prevent restores from the current one.
    const reading = readCandidate(store, choice);
    const candidate = await (isFormer ? reading.catch(nullIfDamaged) : reading);
    if (!candidate?.plan) continue;
    if (chosen) throw await ambiguous();
    chosen = { content: candidate.content, plan: candidate.plan };
  }
  if (chosen) return chosen;

  const wanted = describeRecoveryTarget(to) + (from === null ? "" : ` after a backup ${from}`);
  const hint = last ? "\nAn archive that a major upgrade or its rollback has left needs --archive" : "";
  throw new Error(`${name} does not have ${wanted}. It has${await describeArchives(repository, ids)}${hint}`);
}

/**
 * Plans a restore from a repository.
 *
 * @param keys The key ring that authenticates its objects, oldest first.
 * @throws {Error} If no archive has that state, or the choice is ambiguous. The message says what can be restored.
 */
export async function findRestorePlan(
  access: RepositoryAccess,
  keys: readonly BackupKey[],
  choice: RestoreChoice,
): Promise<FoundPlan> {
  const repository = openForRestore(access, keys, choice);
  const ids = await requireArchives(access, repository, choice.archive);
  const searched = choice.archive === null ? ids : [choice.archive];
  const { plan, content } = await chooseArchive(access.name, repository, searched, choice);
  const { identity } = content;

  const end = await describeEnd(plan, choice);
  const notes = [...notesOn(plan, content, end)];
  if (choice.to.kind === "latest") {
    const shortfall = findShortfall(content, plan, choice) ?? await readEndNotice(access, identity.id);
    if (shortfall !== null && !choice.allowShort) {
      throw new ArchiveDamage(
        `${shortfall}. Unless you can get what is missing, add --allow-short to restore only up to ${end}`,
      );
    }
    if (shortfall !== null) notes.push(shortfall);
    if (identity.id !== ids.at(-1)) notes.push(`The newer archive ${ids.at(-1)} is not used`);
  }
  if (choice.unverified) notes.push("With --unverified, a forged object is not noticed");
  return { plan: { ...plan, mayEndEarly: choice.allowShort === true }, identity, notes };
}

/**
 * Returns the time at which a plan's WAL ends, after authenticating the last object. A restore of the latest state
 * needs that object, so it fails here rather than hours later. Other restores only report the error.
 */
async function describeEnd({ wal, stretch }: RestorePlan, { to, allowShort }: RestoreChoice): Promise<string> {
  try {
    await wal.authenticateEndTime(stretch);
  } catch (error) {
    if (to.kind !== "latest" || allowShort) return `an unknown time: ${messageOf(error)}`;
    if (error instanceof ArchiveDamage) error.message += ". With --allow-short, the restore ends before that object";
    throw error;
  }
  return new Date(stretch.atMs).toISOString();
}

function* notesOn(
  { backup, chain, wal }: RestorePlan,
  { identity, backups, refused, abandoned }: ArchiveContent,
  end: string,
): Generator<string> {
  yield `Backup ${backup.id} of the cluster ${identity.cluster}, with WAL up to ${end}`;
  yield* refused.filter(({ id }) => id > backup.id).map(({ why }) => why);
  const followed = abandoned.find(({ timeline }) => timeline === headOfHistory(wal.history).timeline);
  if (followed) yield `This follows ${describeAbandoned(followed)}, which a failover has left behind`;
  const older = backups.findLast(({ endLsn, timeline }) =>
    endLsn < (chain[0]?.endLsn ?? 0) && endLsn <= timelineEndLsn(wal.history, timeline)
  );
  if (older) yield `If that backup is damaged, --from ${older.id} begins with an older one`;
}
