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
  readArchiveContent,
  readJsonObject,
  type StoredIdentity,
} from "../../../pg/backup/archive/mod.ts";
import { requireKnownFormat } from "./marker.ts";
import type { BackupRepository, RepositoryAccess } from "./repository.ts";

const LEADING_ARCHIVE_ID = /^[\da-f-]+(?=\.|$)/;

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
  for (const id of ids) {
    for (const line of await describeArchive(repository, id)) text += `\n  archive ${id}: ${line}`;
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
