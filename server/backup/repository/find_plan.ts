import { formatLsn, type Lsn, messageOf } from "../../../base/mod.ts";
import {
  type ArchiveContent,
  ArchiveDamage,
  ARCHIVES_FOLDER,
  backupChain,
  type BackupKey,
  type BaseBackup,
  contentOnTimeline,
  describeAbandoned,
  describeRestorable,
  findBackup,
  headOfHistory,
  IDENTITY_KEY,
  listRanges,
  listWalFolders,
  newestBackupBefore,
  nullIfDamaged,
  type ObjectStore,
  planRestore,
  readArchiveContent,
  readJsonObject,
  type RestorePlan,
  type RestoreTarget,
  type StoredIdentity,
  timelineEndLsn,
  whyShort,
} from "../../../pg/backup/archive/mod.ts";
import type { Waivers } from "./envelope.ts";
import {
  type BackupRepository,
  openForRestore,
  readEndNotice,
  type RepositoryAccess,
  requireKnownFormat,
} from "./repository.ts";

/** A plan, and what an operator should know about it. */
export interface FoundPlan {
  readonly plan: RestorePlan;
  readonly identity: StoredIdentity;
  readonly notes: readonly string[];
}

/** What an operator asks of a restore. */
export interface RestoreChoice extends Waivers {
  readonly to: RestoreTarget;
  /** An archive's ID; null to search all of the target. */
  readonly archive: string | null;
  /** The backup to begin with; null for the newest that fits. */
  readonly from: string | null;
  /** An abandoned timeline to follow; by default that of the wanted time, or else the newest. */
  readonly timeline?: number | null;
  /** Whether the latest state may be one before a hole. */
  readonly allowShort?: boolean;
  /** How far a running cluster says that its archive reaches. An idle one uploads nothing, so the target can't tell. */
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

/** The IDs of a target's archives, oldest first. */
export async function listArchives({ store }: Pick<BackupRepository, "store">): Promise<string[]> {
  return [
    ...new Set((await store.list(ARCHIVES_FOLDER)).flatMap((name) => /^[\da-f-]+(?=\.|$)/.exec(name)?.[0] ?? [])),
  ];
}

/** Like {@linkcode listArchives}, but throws if the target has no archive, or not the wanted one. */
export async function requireArchives(
  access: RepositoryAccess,
  target: Pick<BackupRepository, "store">,
  wanted: string | null,
): Promise<string[]> {
  const { name } = access;
  await requireKnownFormat(access);
  const ids = await listArchives(target);
  if (ids.length === 0) throw new Error(`${name} holds no archive of pgraft: check the target, and that it is mounted`);
  if (wanted === null || ids.includes(wanted)) return ids;
  throw new Error(`${name} has no archive ${wanted}, but: ${ids.join(", ")}`);
}

async function planChoice(content: ArchiveContent, choice: RestoreChoice): Promise<RestorePlan | null> {
  const { to, from, timeline = null, known } = choice;
  const followed = timeline === null ? content : contentOnTimeline(content, timeline);
  if (followed === null) return null;
  const first = from === null ? null : findBackup(content.backups, from);
  const sound = content.backups.filter((one) => !known?.damaged?.includes(one.id));
  const usable = { ...followed, backups: from === null ? sound : first ? backupChain(content.backups, first) : [] };
  const plan = await planRestore(usable, to);
  if (plan || to.kind !== "time" || known?.archive !== content.identity.id || to.atMs > known.atMs) return plan;
  const latest = await planRestore(usable, { kind: "latest" });
  const isIdleSince = latest && latest.stretch.endLsn >= known.lsn && latest.backup.endedAtMs <= to.atMs;
  return isIdleSince ? { ...latest, stop: to } : null;
}

/** Lists only what the most likely backup needs. The others are examined if the plan does not start from that one. */
async function readCandidate(store: ObjectStore, choice: RestoreChoice): Promise<Candidate | null> {
  let likely: BaseBackup | null = null;
  const partial = await readArchiveContent(
    store,
    (backups) =>
      likely = choice.from === null ? newestBackupBefore(backups, choice.to) : findBackup(backups, choice.from),
  );
  const plan = partial && likely ? await planChoice(partial, choice) : null;
  if (partial && plan?.backup === likely) return { content: partial, plan };
  const content = partial && await readArchiveContent(store);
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

/** Returns null if the identity is lost, damaged or has an unknown key. */
export function readIdentity(target: BackupRepository, id: string): Promise<StoredIdentity | null> {
  return readJsonObject<StoredIdentity>(target.archive(id), IDENTITY_KEY).catch(nullIfDamaged);
}

/** Lists archives with their time ranges, on a line each. */
async function describeArchives(target: BackupRepository, ids: readonly string[]): Promise<string> {
  let text = "";
  for (const id of ids) {
    const lines = await readArchiveContent(target.archive(id)).then(
      (content) => content ? [...describeRestorable(content), ...content.refused.slice(-1).map(({ why }) => why)] : [],
      (error) => [messageOf(error)],
    );
    for (const line of lines.length > 0 ? lines : ["no finished backup"]) text += `\n  archive ${id}: ${line}`;
  }
  return text;
}

/**
 * The archive that follows all others through major upgrades; null if there is none. Any other archive may belong to a
 * rehearsal or a copy, and nothing in the repository tells which cluster is the real one (R50).
 */
async function findLastOfUpgrades(target: BackupRepository, ids: readonly string[]): Promise<StoredIdentity | null> {
  for (const id of ids) {
    const identity = await readIdentity(target, id);
    if (identity && ids.every((other) => other === id || identity.follows.includes(other))) return identity;
  }
  return null;
}

function describeTarget(to: RestoreTarget): string {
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

/**
 * Finds the way to a state in a target.
 *
 * @param keys Those that prove its objects, oldest first.
 * @throws {Error} If no archive has that state, or the choice is ambiguous. It says what would work.
 */
export async function findRestorePlan(
  access: RepositoryAccess,
  keys: readonly BackupKey[],
  choice: RestoreChoice,
): Promise<FoundPlan> {
  const { to, archive: only, from, unverified } = choice;
  const target = openForRestore(access, keys, choice);
  const ids = await requireArchives(access, target, only);
  const searched = only === null ? ids : [only];
  const ambiguous = async (): Promise<Error> =>
    new Error(`${access.name} has several archives. Choose one with --archive:${await describeArchives(target, ids)}`);
  const last = searched.length > 1 ? await findLastOfUpgrades(target, ids) : null;
  if (searched.length > 1 && last === null) throw await ambiguous();
  let chosen: Candidate | null = null;
  for (const id of searched) {
    const store = target.archive(id);
    const isFormer = last !== null && id !== last.id;
    if (isFormer) {
      // If it has grown since the upgrade, only a copy of its cluster was upgraded.
      const newest = await listRanges(store, (await listWalFolders(store)).slice(-2));
      if (newest.some(({ atMs }) => atMs > last.beganAtMs)) throw await ambiguous();
      if (to.kind === "latest" && from === null) continue;
    }
    // A former archive may have a replaced key, which must not prevent restores from the current one.
    const reading = readCandidate(store, choice);
    const candidate = await (isFormer ? reading.catch(nullIfDamaged) : reading);
    if (candidate?.plan && chosen) throw await ambiguous();
    if (candidate?.plan) chosen = candidate;
  }
  if (!chosen?.plan) {
    const wanted = describeTarget(to) + (from === null ? "" : ` after a backup ${from}`);
    const hint = last ? "\nAn archive that a major upgrade or its rollback has left needs --archive" : "";
    throw new Error(`${access.name} does not have ${wanted}. It has${await describeArchives(target, searched)}${hint}`);
  }
  const { plan, content } = chosen;
  const { id } = content.identity;
  const unused = to.kind === "latest" && id !== ids.at(-1) ? [`The newer archive ${ids.at(-1)} is not used`] : [];
  const end = await describeEnd(plan, choice);
  const shortfall = to.kind === "latest"
    ? findShortfall(content, plan, choice) ?? await readEndNotice(access, id)
    : null;
  if (shortfall !== null && !choice.allowShort) {
    throw new ArchiveDamage(
      `${shortfall}. Unless you can get what is missing, add --allow-short to restore only up to ${end}`,
    );
  }
  return {
    plan: { ...plan, mayEndEarly: choice.allowShort === true },
    identity: content.identity,
    notes: [
      ...notesOn(plan, content, end),
      ...shortfall === null ? [] : [shortfall],
      ...unused,
      ...unverified ? ["With --unverified, a forged object is not noticed"] : [],
    ],
  };
}

/** The latest state needs the last object, so a key that can't read it is refused here, and not hours later. */
function describeEnd({ wal, stretch }: RestorePlan, { to, allowShort }: RestoreChoice): Promise<string> {
  return wal.authenticateEndTime(stretch).then(
    () => new Date(stretch.atMs).toISOString(),
    (error) => {
      if (to.kind !== "latest" || allowShort) return `an unknown time: ${messageOf(error)}`;
      if (error instanceof ArchiveDamage) error.message += ". With --allow-short, the restore ends before that object";
      throw error;
    },
  );
}

function* notesOn(
  { backup, chain, wal }: RestorePlan,
  { identity, backups, refused, abandoned }: ArchiveContent,
  end: string,
): Generator<string> {
  yield `Backup ${backup.id} of the cluster ${identity.cluster}, with WAL up to ${end}`;
  yield* refused.filter(({ id }) => id > backup.id).map(({ why }) => why);
  const left = abandoned.find(({ timeline }) => timeline === headOfHistory(wal.history).timeline);
  if (left) yield `This follows ${describeAbandoned(left)}, which a failover has left behind`;
  const older = backups.findLast(({ endLsn, timeline }) =>
    endLsn < (chain[0]?.endLsn ?? 0) && endLsn <= timelineEndLsn(wal.history, timeline)
  );
  if (older) yield `If that backup is damaged, --from ${older.id} begins with an older one`;
}
