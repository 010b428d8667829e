/**
 * Finds and describes the archives in a repository. There can be several, because every restore, recovery and major
 * upgrade starts a new one.
 *
 * @module
 */
import { messageOf } from "../../../base/mod.ts";
import {
  ARCHIVES_FOLDER,
  describeRestorable,
  IDENTITY_KEY,
  nullIfDamaged,
  type OtherArchive,
  readArchiveContent,
  readJsonObject,
  readKeptBackups,
  type StoredIdentity,
  type WalArchive,
} from "../../../pg/backup/archive/mod.ts";
import { requireKnownFormat } from "./marker.ts";
import type { BackupRepository, RepositoryAccess } from "./repository.ts";

const LEADING_ARCHIVE_ID = /^[\da-f-]+(?=\.|$)/;
/** How many other archives the replicated state lists, and how many kept backups of each. The newest are listed. */
const MAX_OTHER_ARCHIVES = 50;
const MAX_KEPT_BACKUPS = 100;

/** Returns the IDs of a repository's archives. An ID starts with its creation time, so the oldest comes first. */
export async function listArchives({ store }: Pick<BackupRepository, "store">): Promise<string[]> {
  // The folder has `ID` for an archive's identity, and `ID.BACKUP` for its catalog entries. Either one reveals it.
  const names = await store.list(ARCHIVES_FOLDER);
  const ids = names.map((name) => LEADING_ARCHIVE_ID.exec(name)?.[0]).filter((id) => id !== undefined);
  return [...new Set(ids)];
}

/** Like {@linkcode listArchives}, but throws if the repository has no archive, or not the wanted one. */
export async function requireArchives(
  access: RepositoryAccess,
  repository: Pick<BackupRepository, "store">,
  wanted: string | null,
): Promise<string[]> {
  const { name } = access;
  await requireKnownFormat(access);
  const ids = await listArchives(repository);
  if (ids.length === 0) {
    throw new Error(`${name} contains no pgraft archive. Check that the repository location is correct and mounted`);
  }
  if (wanted === null || ids.includes(wanted)) return ids;
  throw new Error(`Archive ${wanted} does not exist in ${name}. Available archives: ${ids.join(", ")}`);
}

/** Reads an archive's identity. Returns null if it is lost, damaged or has an unknown key. */
export function readIdentity(repository: BackupRepository, id: string): Promise<StoredIdentity | null> {
  return readJsonObject<StoredIdentity>(repository.archive(id), IDENTITY_KEY).catch(nullIfDamaged);
}

/** Says why an archive was started. `earlier` has the archives before it, which reveal a restore. */
function describeCause(identity: StoredIdentity, earlier: readonly StoredIdentity[]): string {
  const { origin, follows, systemId, bootstrappedAtMs } = identity;
  if (origin?.closedBy === "recovery") return `by pgraft recover, in place of archive ${origin.id}`;
  if (origin?.closedBy === "lost_claim") return `by a cluster that had lost archive ${origin.id} to a copy of itself`;
  if (origin && follows.includes(origin.id)) return `by a major upgrade or its rollback, after archive ${origin.id}`;
  if (origin) return `by a change of the repository, in place of archive ${origin.id}`;

  const ofCluster = earlier.findLast((other) => other.bootstrappedAtMs === bootstrappedAtMs);
  if (ofCluster) return `when the cluster of archive ${ofCluster.id} enabled backups again`;
  const ofDatabase = earlier.find((other) => other.systemId === systemId);
  if (ofDatabase) return `by a new cluster that was restored or copied from the database in archive ${ofDatabase.id}`;
  return "as the first archive of its database in this repository";
}

/** Where an archive came from. */
export interface ArchiveOrigin {
  readonly id: string;
  /** Null if it can't be read. */
  readonly identity: StoredIdentity | null;
  /** A phrase that begins with "started". */
  readonly text: string;
}

/** Reads where archives came from. Pass all IDs, oldest first, because one archive may explain another. */
export async function readOrigins(repository: BackupRepository, ids: readonly string[]): Promise<ArchiveOrigin[]> {
  const origins: ArchiveOrigin[] = [];
  const earlier: StoredIdentity[] = [];
  for (const id of ids) {
    const identity = await readIdentity(repository, id);
    if (identity === null) {
      origins.push({ id, identity, text: "started by an unknown cluster, because its identity cannot be read" });
      continue;
    }
    const where = identity.host === undefined ? "" : ` on host ${identity.host}`;
    const cause = describeCause(identity, earlier);
    const text = `started at ${new Date(identity.beganAtMs).toISOString()}${where}, ${cause}`;
    origins.push({ id, identity, text });
    earlier.push(identity);
  }
  return origins;
}

/** Describes the archives among `ids` that a cluster neither writes to nor expires. */
export async function readOtherArchives(
  repository: BackupRepository,
  ids: readonly string[],
  archive: WalArchive,
): Promise<OtherArchive[]> {
  const own = [...archive.follows, archive.id];
  const otherIds = ids.filter((id) => !own.includes(id)).slice(-MAX_OTHER_ARCHIVES);
  if (otherIds.length === 0) return [];

  const others: OtherArchive[] = [];
  const relevant = ids.filter((id) => own.includes(id) || otherIds.includes(id));
  for (const { id, identity, text } of await readOrigins(repository, relevant)) {
    if (own.includes(id)) continue;
    // An ID begins with a time. A link between the two archives takes precedence, because a clock may have been wrong.
    const isNewer = identity?.origin?.id === archive.id || (id > archive.id && id !== archive.origin?.id);
    const kept = await readKeptBackups(repository.archive(id));
    others.push({ id, origin: text, isNewer, kept: kept.slice(-MAX_KEPT_BACKUPS) });
  }
  return others;
}

/** Describes what an archive can restore. Any error becomes the description, so that it hides no other archive. */
async function describeArchive(repository: BackupRepository, id: string): Promise<string[]> {
  try {
    const content = await readArchiveContent(repository.archive(id));
    const lines = content ? describeRestorable(content) : [];
    const refusal = content?.refused.at(-1);
    if (refusal) lines.push(refusal.why);
    return lines.length > 0 ? lines : ["no completed backup"];
  } catch (error) {
    return [messageOf(error)];
  }
}

/** Describes archives on indented lines, to be appended to an error message. */
export async function describeArchives(repository: BackupRepository, ids: readonly string[]): Promise<string> {
  let text = "";
  for (const origin of await readOrigins(repository, await listArchives(repository))) {
    const { id } = origin;
    if (!ids.includes(id)) continue;
    for (const line of [...await describeArchive(repository, id), origin.text]) text += `\n  archive ${id}: ${line}`;
  }
  return text;
}

/**
 * Returns the archive that succeeds all the others through major upgrades, or null if there is none. Without that link,
 * an archive may belong to a trial restore or a cloned cluster, and nothing in the repository tells which cluster is
 * the real one (R50 in docs/internals/rules.md).
 */
export async function findLastOfUpgrades(
  repository: BackupRepository,
  ids: readonly string[],
): Promise<StoredIdentity | null> {
  for (const id of ids) {
    const identity = await readIdentity(repository, id);
    if (identity && ids.every((other) => other === id || identity.follows.includes(other))) return identity;
  }
  return null;
}
