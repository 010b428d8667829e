import { formatLsn, type Lsn, messageOf } from "../../base/mod.ts";
import {
  type ArchiveContent,
  ArchiveDamage,
  ARCHIVES_FOLDER,
  backupChain,
  type BackupKey,
  branchIdOf,
  contentOnTimeline,
  describeAbandoned,
  describeRestorable,
  findBackup,
  headOfHistory,
  IDENTITY_KEY,
  nullIfDamaged,
  planRestore,
  plansOf,
  readArchiveContent,
  readJsonObject,
  type RestorePlan,
  type RestoreTarget,
  type StoredIdentity,
  whyShort,
} from "../../pg/archive/mod.ts";
import type { Waivers } from "./envelope.ts";
import { type BackupTarget, openForRestore, readEnding, refuseNewerTarget, type TargetAccess } from "./target.ts";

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
  /** The branch to follow, if several clusters have used the archive. */
  readonly branch?: string | null;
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
  readonly id: string;
  readonly content: ArchiveContent;
  readonly plan: RestorePlan | null;
}

/** The IDs of a target's archives, oldest first. */
export async function listArchives({ store }: Pick<BackupTarget, "store">): Promise<string[]> {
  return [
    ...new Set((await store.list(ARCHIVES_FOLDER)).flatMap((name) => /^[\da-f-]+(?=\.|$)/.exec(name)?.[0] ?? [])),
  ];
}

/** Like {@linkcode listArchives}, but throws if the target has no archive, or not the wanted one. */
export async function requireArchives(
  access: TargetAccess,
  target: Pick<BackupTarget, "store">,
  wanted: string | null,
): Promise<string[]> {
  const { name } = access;
  await refuseNewerTarget(access);
  const ids = await listArchives(target);
  if (ids.length === 0) throw new Error(`${name} holds no archive of pgraft: check the target, and that it is mounted`);
  if (wanted === null || ids.includes(wanted)) return ids;
  throw new Error(`${name} has no archive ${wanted}, but: ${ids.join(", ")}`);
}

async function readCandidate(target: BackupTarget, id: string, choice: RestoreChoice): Promise<Candidate | null> {
  const { to, from, timeline = null, known } = choice;
  const content = await readArchiveContent(target.archive(id), choice.branch);
  if (content === null) return null;
  const followed = timeline === null ? content : await contentOnTimeline(content, timeline);
  if (followed === null) return { id, content, plan: null };
  const first = from === null ? null : findBackup(content.backups, from);
  const sound = content.backups.filter((one) => !known?.damaged?.includes(one.id));
  const usable = { ...followed, backups: from === null ? sound : first ? backupChain(content.backups, first) : [] };
  const plan = await planRestore(usable, to);
  if (plan || to.kind !== "time" || known?.archive !== id || to.atMs > known.atMs) return { id, content, plan };
  const latest = await planRestore(usable, { kind: "latest" });
  const isIdleSince = latest && latest.stretch.endLsn >= known.lsn && latest.backup.endedAtMs <= to.atMs;
  return { id, content, plan: isIdleSince ? { ...latest, stop: to } : null };
}

/** Why a plan for the latest state ends before the archive did; null if nothing shows that. */
function findShortfall({ id, content }: Candidate, plan: RestorePlan, choice: RestoreChoice): string | null {
  const { known, timeline = null } = choice;
  if (timeline !== null) {
    const branch = { ...content.branch, id: branchIdOf(id, plan.wal.history) };
    return whyShort({ ...content, branch, wal: plan.wal, abandoned: [] }, plan);
  }
  if (known?.archive !== id) return whyShort(content, plan);
  // A running cluster uploads several segments at once, so a hole beyond its position may be closed in a moment.
  if (plan.stretch.endLsn >= known.lsn) return null;
  return `The cluster has archived WAL up to ${formatLsn(known.lsn)}, ` +
    `but the target lacks it after ${formatLsn(plan.stretch.endLsn)}`;
}

/** Says in which later archive the followed branch has gone on with the same database; null for none. */
async function findMove(
  target: BackupTarget,
  ids: readonly string[],
  { identity, branch }: ArchiveContent,
): Promise<string | null> {
  for (const id of ids.filter((one) => one !== identity.id)) {
    const { origin, systemId } =
      await readJsonObject<StoredIdentity>(target.archive(id), IDENTITY_KEY).catch(nullIfDamaged) ?? {};
    if (origin?.archive !== identity.id || origin.branch !== branch.id || systemId !== identity.systemId) continue;
    return `That cluster has gone on in another archive, which --archive ${id} chooses`;
  }
  return null;
}

/**
 * The IDs that an upgrade or a rollback has left, even if the next archive has no backup yet. None if one of them went
 * on later, as after a recovery on a member that had missed the upgrade, or if only a copy was upgraded.
 */
function leftArchives(identities: readonly StoredIdentity[], candidates: readonly Candidate[]): string[] {
  const wentOn = identities.some(({ follows, beganAtMs, origin }) =>
    candidates.some(({ id, plan, content }) =>
      follows.includes(id) &&
      ((plan?.stretch.atMs ?? 0) > beganAtMs || origin?.archive === id && origin.branch !== content.branch.id)
    )
  );
  return wentOn ? [] : identities.flatMap(({ follows }) => follows);
}

function offers(candidates: readonly Candidate[], isChoice = false): string {
  return candidates.flatMap(({ id, content }) =>
    [
      ...describeRestorable(content),
      ...isChoice
        ? [`its cluster was bootstrapped at ${new Date(content.identity.bootstrappedAtMs).toISOString()}`]
        : [],
      ...content.refused.slice(-1).map(({ why }) => why),
    ].map((line) => `\n  archive ${id}: ${line}`)
  ).join("");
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
 * Finds the way to a state in a target. A target has one archive for each bootstrap and each major version.
 *
 * @param keys Those that prove its objects, oldest first.
 * @throws {Error} If no archive has that state, or several have. It says what would work.
 */
export async function findRestorePlan(
  access: TargetAccess,
  keys: readonly BackupKey[],
  choice: RestoreChoice,
): Promise<FoundPlan> {
  const { to, archive: only, from, unverified } = choice;
  const target = openForRestore(access, keys, choice);
  const ids = await requireArchives(access, target, only);
  const candidates: Candidate[] = [];
  const unread = new Map<string, string>();
  const identities: StoredIdentity[] = [];
  for (const id of only === null ? ids : [only]) {
    try {
      const candidate = await readCandidate(target, id, choice);
      if (candidate) candidates.push(candidate);
      const identity = candidate?.content.identity ??
        await readJsonObject<StoredIdentity>(target.archive(id), IDENTITY_KEY).catch(nullIfDamaged);
      if (identity) identities.push(identity);
    } catch (error) {
      if (only !== null || ids.length === 1) throw error;
      unread.set(id, messageOf(error));
    }
  }
  const unreadLines = [...unread].map(([id, why]) => `\n  archive ${id}: ${why}`).join("");
  const left = to.kind === "latest" && from === null ? leftArchives(identities, candidates) : [];
  const fitting = candidates.filter(({ id, plan }) => plan !== null && !left.includes(id));
  const chosen = fitting.at(-1);
  if (!chosen?.plan) {
    const afterBackup = from === null ? "" : ` after a backup ${from}`;
    const onBranch = choice.branch ? ` on a branch ${choice.branch}` : "";
    const nothing = choice.branch ? " no such branch; pgraft archive list shows them" : " no finished backup";
    const found = offers(candidates) + unreadLines || nothing;
    const hint = left.length > 0 ? "\nAn archive that a major upgrade or its rollback has left needs --archive" : "";
    throw new Error(
      `${access.name} does not have ${describeTarget(to)}${afterBackup}${onBranch}. It has${found}${hint}`,
    );
  }
  // The newest may be that of an empty cluster which was started by mistake, so it is not simply taken.
  if (fitting.length > 1) {
    throw new Error(`Several archives have ${describeTarget(to)}. Choose one with --archive:${offers(fitting, true)}`);
  }
  const { plan, content, id } = chosen;
  if (unread.size > 0) {
    throw new Error(`Not all archives can be read. Choose one with --archive:${offers(fitting, true)}${unreadLines}`);
  }
  // Nothing in the target tells a cluster that was lost from one that is idle, or whose archive is damaged.
  const original = identities.find(({ bootstrappedAtMs }) => bootstrappedAtMs < content.identity.bootstrappedAtMs);
  if (original && from === null && !choice.branch) {
    throw new Error(
      `Only the archive ${id} has ${describeTarget(to)}, but it may be that of a rehearsal, ` +
        `because the cluster of ${original.id} is older. ` +
        `Choose one with --archive:${offers(candidates, true)}`,
    );
  }
  const unused = to.kind === "latest" && id !== ids.at(-1) ? [`The newer archive ${ids.at(-1)} is not used`] : [];
  const end = await describeEnd(plan, choice);
  const shortfall = to.kind === "latest"
    ? findShortfall(chosen, plan, choice) ?? await findMove(target, ids, content) ?? await readEnding(access, id)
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
  return wal.proveTime(stretch).then(
    () => new Date(stretch.atMs).toISOString(),
    (error) => {
      if (to.kind !== "latest" || allowShort) return `an unknown time: ${messageOf(error)}`;
      if (error instanceof ArchiveDamage) error.message += ". With --allow-short, the restore ends before that object";
      throw error;
    },
  );
}

function* notesOn(
  { backup, chain, wal, store, stop, stretch }: RestorePlan,
  { identity, backups, refused, abandoned }: ArchiveContent,
  end: string,
): Generator<string> {
  yield `Backup ${backup.id} of the cluster ${identity.cluster}, with WAL up to ${end}`;
  yield* refused.filter(({ id }) => id > backup.id).map(({ why }) => why);
  const left = abandoned.find(({ timeline }) => timeline === headOfHistory(wal.history).timeline);
  if (left) yield `This follows ${describeAbandoned(left)}, which a failover has left behind`;
  const older = plansOf({ store, backups, wal }, stop).findLast((one) =>
    one.stretch.startLsn === stretch.startLsn && one.backup.endLsn < (chain[0]?.endLsn ?? 0)
  )?.backup;
  if (older) yield `If that backup is damaged, --from ${older.id} begins with an older one`;
}
