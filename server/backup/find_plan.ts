import { formatLsn, type Lsn, messageOf } from "../../base/mod.ts";
import {
  type ArchiveContent,
  type ArchiveIdentity,
  backupChain,
  type BackupKey,
  describeRestorable,
  findBackup,
  planRestore,
  readArchiveContent,
  readJsonObject,
  type RestorePlan,
  type RestoreTarget,
} from "../../pg/archive/mod.ts";
import type { Waivers } from "./seal.ts";
import { ARCHIVES_FOLDER, type BackupTarget, openTarget, type TargetAccess } from "./target.ts";

/** A plan, and what an operator should know about it. */
interface FoundPlan {
  readonly plan: RestorePlan;
  readonly notes: readonly string[];
}

/** What an operator asks of a restore. */
export interface RestoreChoice extends Waivers {
  readonly to: RestoreTarget;
  /** An archive's ID; null to search all of the target. */
  readonly archive: string | null;
  /** The backup to begin with; null for the newest that fits. */
  readonly from: string | null;
  /** How far a running cluster says that its archive reaches. An idle one uploads nothing, so the target can't tell. */
  readonly known?: { readonly archive: string; readonly lsn: Lsn; readonly atMs: number };
}

interface Candidate {
  readonly id: string;
  readonly content: ArchiveContent;
  readonly plan: RestorePlan | null;
}

async function readCandidate(target: BackupTarget, id: string, { to, from }: RestoreChoice): Promise<Candidate | null> {
  const identity = await readJsonObject<ArchiveIdentity>(target.store, `${ARCHIVES_FOLDER}/${id}`);
  const content = await readArchiveContent(target.archive(id), identity.segmentBytes);
  if (content === null) return null;
  const first = from === null ? null : findBackup(content.backups, from);
  const chain = first ? backupChain(content.backups, first) : [];
  const plan = await planRestore(from === null ? content : { ...content, backups: chain }, to);
  return { id, content, plan };
}

function offers(candidates: readonly Candidate[]): string {
  return candidates.flatMap(({ id, content }) =>
    [...describeRestorable(content), ...content.refused.slice(-1).map(({ why }) => why)].map((line) =>
      `\n  archive ${id}: ${line}`
    )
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
 * Finds the way to a state in a target. A target has one archive for each founding and each major version.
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
  const target = await openTarget(access, () => ({ keys, encrypts: false, waivers: choice }));
  if (target === null) {
    throw new Error(`${access.name} holds no archive of pgraft: check the target, and that it is mounted`);
  }
  const ids = (await target.store.list(ARCHIVES_FOLDER)).filter((id) => /^[\da-f-]+$/.test(id));
  if (only !== null && !ids.includes(only)) {
    throw new Error(`${access.name} has no archive ${only}, but: ${ids.join(", ")}`);
  }
  const candidates: Candidate[] = [];
  const unread = new Map<string, string>();
  for (const id of only === null ? ids : [only]) {
    try {
      const candidate = await readCandidate(target, id, choice);
      if (candidate) candidates.push(candidate);
    } catch (error) {
      if (only !== null || ids.length === 1) throw error;
      unread.set(id, messageOf(error));
    }
  }
  const unreadLines = [...unread].map(([id, why]) => `\n  archive ${id}: ${why}`).join("");
  const fitting = candidates.filter(({ plan }) => plan !== null);
  const chosen = fitting.at(-1);
  if (!chosen?.plan) {
    throw new Error(
      `${access.name} does not have ${describeTarget(to)}${from === null ? "" : ` after a backup ${from}`}. It has${
        offers(candidates) + unreadLines || " no finished backup"
      }`,
    );
  }
  // The newest may be that of an empty cluster which was started by mistake, so it is not simply taken.
  if (fitting.length > 1) {
    throw new Error(`Several archives have ${describeTarget(to)}. Choose one with --archive:${offers(fitting)}`);
  }
  const { plan, content, id } = chosen;
  // An archive that has a time was the cluster's at that time. Any other state may be in one that can't be read.
  if ([...unread.keys()].some((other) => to.kind !== "time" || other > id)) {
    throw new Error(`Not all archives can be read. Choose one with --archive:${offers(fitting)}${unreadLines}`);
  }
  const unused = to.kind === "latest" && id !== ids.at(-1) ? [`The newer archive ${ids.at(-1)} is not used`] : [];
  return {
    plan,
    notes: [
      ...notesOn(plan, content, target.cluster, await describeEnd(plan)),
      ...unused,
      ...unverified ? ["With --unverified, a forged object is not noticed"] : [],
    ],
  };
}

function describeEnd({ wal, stretch }: RestorePlan): Promise<string> {
  return wal.proveTime(stretch).then(
    () => new Date(stretch.atMs).toISOString(),
    (error) => `an unknown time: ${messageOf(error)}`,
  );
}

function* notesOn(
  { backup, chain, stretch, stop, wal }: RestorePlan,
  { backups, refused }: ArchiveContent,
  cluster: string,
  end: string,
): Generator<string> {
  yield `Backup ${backup.id} of the cluster ${cluster}, with WAL up to ${end}`;
  yield* refused.filter(({ id }) => id > backup.id).map(({ why }) => why);
  if (stop.kind === "latest" && stretch !== wal.stretches.at(-1)) {
    yield `The archive has a gap at ${formatLsn(stretch.endLsn)}. The WAL after it can't be used`;
  }
  const older = backups.findLast(({ endLsn }) => endLsn < (chain[0]?.endLsn ?? 0));
  if (older) yield `If that backup is damaged, --from ${older.id} begins with an older one`;
}
