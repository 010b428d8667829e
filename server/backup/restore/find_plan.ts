/**
 * Turns an operator's restore request into a plan, with notes on what it will restore. If the "latest" state is known
 * to be incomplete, the operator has to accept that with a flag.
 *
 * @module
 */
import { formatLsn, messageOf } from "../../../base/mod.ts";
import {
  type ArchiveContent,
  ArchiveDamage,
  type BackupKey,
  claimOfFolder,
  describeAbandoned,
  headOfHistory,
  listWalFolders,
  type RestorePlan,
  type StoredIdentity,
  timelineEndLsn,
  whyShort,
} from "../../../pg/backup/archive/mod.ts";
import { requireArchives } from "../repository/archives.ts";
import { readEndNotice } from "../repository/marker.ts";
import { openForRestore, type RepositoryAccess } from "../repository/repository.ts";
import { chooseArchive, type RestoreChoice } from "./archive_search.ts";

/** A plan, and what an operator should know about it. */
export interface FoundPlan {
  readonly plan: RestorePlan;
  readonly identity: StoredIdentity;
  readonly notes: readonly string[];
}

/** Why a plan for the latest state ends before the archive did; null if nothing shows that. */
function findShortfall(content: ArchiveContent, plan: RestorePlan, choice: RestoreChoice): string | null {
  const { known, timeline = null } = choice;
  // The operator has chosen a timeline, so the WAL of other timelines does not count as missing.
  if (timeline !== null) return whyShort({ ...content, wal: plan.wal, abandoned: [] }, plan);

  // A running cluster knows how far it has archived, which also reveals the loss of the newest objects.
  if (known?.archive === content.identity.id && plan.stretch.endLsn < known.lsn) {
    return `The cluster has archived WAL up to ${formatLsn(known.lsn)}, but the repository is missing WAL after ` +
      `${formatLsn(plan.stretch.endLsn)}`;
  }
  return whyShort({ ...content, wal: plan.wal }, plan);
}

/** The claim with which the newest WAL folder was started. Folder names sort by that number. */
async function newestWalClaim({ store }: ArchiveContent): Promise<number> {
  const newest = (await listWalFolders(store)).at(-1);
  return newest ? claimOfFolder(newest.name) : 0;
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

  const endTime = await authenticatedEndTime(plan, choice);
  const notes = [...notesOn(plan, content, endTime)];
  if (choice.to.kind === "latest") {
    let shortfall = findShortfall(content, plan, choice);
    // Even an intact archive lacks the latest state if the cluster has moved on from it.
    shortfall ??= await readEndNotice(access, identity.id, await newestWalClaim(content));
    if (shortfall !== null && !choice.allowShort) {
      throw new ArchiveDamage(
        `${shortfall}. If the missing data cannot be recovered, add --allow-short to restore only up to ${endTime}`,
      );
    }
    if (shortfall !== null) notes.push(shortfall);
    if (identity.id !== ids.at(-1)) notes.push(`The newer archive ${ids.at(-1)} is not used`);
  }
  if (choice.unverified) notes.push("With --unverified, forged objects are not detected");
  return { plan: { ...plan, mayEndEarly: choice.allowShort === true }, identity, notes };
}

/**
 * Returns the time at which a plan's WAL ends, after authenticating the last object. A restore of the latest state
 * needs that object, so it fails here rather than hours later. Other restores only report the error.
 */
async function authenticatedEndTime({ wal, stretch }: RestorePlan, { to, allowShort }: RestoreChoice): Promise<string> {
  try {
    await wal.authenticateEndTime(stretch);
  } catch (error) {
    if (to.kind !== "latest" || allowShort) return `an unknown time: ${messageOf(error)}`;
    if (error instanceof ArchiveDamage) error.message += ". With --allow-short, the restore ends before that object";
    throw error;
  }
  return new Date(stretch.atMs).toISOString();
}

/** Tells the operator what is restored, why newer backups were passed over, and what to try if the restore fails. */
function* notesOn(
  { backup, chain, wal }: RestorePlan,
  { identity, backups, refused, abandoned }: ArchiveContent,
  endTime: string,
): Generator<string> {
  yield `Backup ${backup.id} of the cluster ${identity.cluster}, with WAL up to ${endTime}`;
  yield* refused.filter(({ id }) => id > backup.id).map(({ why }) => why);

  const followed = abandoned.find(({ timeline }) => timeline === headOfHistory(wal.history).timeline);
  if (followed) yield `The restore follows ${describeAbandoned(followed)}, which was superseded by a failover`;

  // An alternative must precede the whole chain of incremental backups, and lie on the history that is restored.
  const [fullBackup] = chain;
  if (!fullBackup) return;
  const older = backups.findLast(({ endLsn, timeline }) =>
    endLsn < fullBackup.endLsn && endLsn <= timelineEndLsn(wal.history, timeline)
  );
  if (older) yield `If this backup is corrupted, use --from ${older.id} to start from an older backup`;
}
