/**
 * The layout of an archive in the repository, and access to its metadata. Keys are relative to the archive:
 *
 * - `base/ID/`: the manifest and the parts of a base backup
 * - `catalog/ID` and `index/ID`: two copies of its catalog entry
 * - `index/identity`: the archive's identity
 * - `history/TIMELINE`: timeline histories
 * - `wal/` and `wal-index/`: see `wal_index.ts`
 * - `claims/NUMBER`: records of which cluster owns the archive; see `claims.ts`
 * - `kept/ID`: marks a backup that is kept permanently; see `kept.ts`
 * - `cluster/`: the cluster's configuration over time
 *
 * @module
 */
import { forEachInParallel, hex, numbersBetween } from "../../../base/mod.ts";
import { historyUpTo, parseWalHistory, type WalHistory } from "./history.ts";
import { createJsonObject, nullIfDamaged, type ObjectStore, readObject } from "./object_store.ts";
import type { BaseBackup, CatalogEntry, StoredIdentity, WalArchive } from "./types.ts";

const MAX_READS = 8;
const NUMBER_NAME = /^[0-9A-F]{8}$/;
/** Captures the backup ID in the key of a catalog entry. It does not match `index/identity`. */
const CATALOG_KEY = /\/([\d-]+)$/;

/** The folder that lists a repository's archives, with a copy of each one's catalog. */
export const ARCHIVES_FOLDER = "archives";
export const CATALOG_FOLDER = "catalog";
export const INDEX_FOLDER = "index";
export const HISTORY_FOLDER = "history";
export const CLUSTER_RECORDS_FOLDER = "cluster";
export const KEPT_FOLDER = "kept";
const CLAIMS_FOLDER = "claims";
const IDENTITY_NAME = "identity";
export const IDENTITY_KEY = `${INDEX_FOLDER}/${IDENTITY_NAME}`;
/** Each entry is stored in both, so that the loss of one object loses no backup. */
export const CATALOG_FOLDERS = [CATALOG_FOLDER, INDEX_FOLDER];

/** Formats a time for an ID: `20270131-020000`. */
export function compactTime(atMs: number): string {
  return new Date(atMs).toISOString().slice(0, 19).replaceAll(/[-:]/g, "").replace("T", "-");
}

export function historyKey(timeline: number): string {
  return `${HISTORY_FOLDER}/${hex(timeline, 8)}`;
}

/** The timelines whose primaries have archived, oldest first. */
export async function listArchivedTimelines(store: ObjectStore): Promise<number[]> {
  const names = await store.list(HISTORY_FOLDER);
  return names.filter((name) => NUMBER_NAME.test(name)).map((name) => parseInt(name, 16));
}

async function readArchivedHistory(store: ObjectStore, timeline: number): Promise<WalHistory> {
  return parseWalHistory(timeline, new TextDecoder().decode(await readObject(store, historyKey(timeline))));
}

/**
 * Reads all histories, by timeline. Those in `known` take precedence over the stored ones.
 *
 * A damaged history is skipped, because each descendant's history contains it. Without a descendant, its timeline is
 * absent from the result.
 */
export async function readHistories(
  store: ObjectStore,
  known: readonly WalHistory[] = [],
): Promise<Map<number, WalHistory>> {
  const available = [...known];
  await forEachInParallel(await listArchivedTimelines(store), MAX_READS, async (timeline) => {
    const history = await readArchivedHistory(store, timeline).catch(nullIfDamaged);
    if (history) available.push(history);
  });
  const histories = new Map<number, WalHistory>();
  for (const history of available) {
    for (const { timeline } of history) {
      if (!histories.has(timeline)) histories.set(timeline, historyUpTo(history, timeline));
    }
  }
  return histories;
}

/** Returns the history of the highest timeline, or an empty history if there is none. */
export function newestHistory(histories: ReadonlyMap<number, WalHistory>): WalHistory {
  return histories.get(Math.max(...histories.keys())) ?? [];
}

export function claimKey(number: number): string {
  return `${CLAIMS_FOLDER}/${hex(number, 8)}`;
}

/** The numbers of the stored claims, oldest first. There is one for each minute of the recovery window. */
export async function listClaims(store: ObjectStore): Promise<number[]> {
  const names = await store.list(CLAIMS_FOLDER);
  return names.filter((name) => NUMBER_NAME.test(name)).map((name) => parseInt(name, 16));
}

/** The keys of a backup. Its entries in the catalog are written last and removed first. */
export function backupKeys(id: string): {
  readonly entries: readonly string[];
  readonly folder: string;
  readonly manifest: string;
  readonly manifestCopy: string;
  readonly part: (number: number) => string;
} {
  const folder = `base/${id}`;
  return {
    entries: CATALOG_FOLDERS.map((catalog) => `${catalog}/${id}`),
    folder,
    manifest: `${folder}/manifest`,
    manifestCopy: `${folder}/manifest.copy`,
    part: (number) => `${folder}/${hex(number, 8)}`,
  };
}

/** Lists the keys in folders. */
export async function listKeys(store: ObjectStore, ...folders: string[]): Promise<string[]> {
  const lists = await Promise.all(
    folders.map(async (folder) => (await store.list(folder)).map((name) => `${folder}/${name}`)),
  );
  return lists.flat();
}

/** The IDs of the backups that have an entry in the catalog, oldest first. */
export async function listCatalog(store: ObjectStore): Promise<string[]> {
  const keys = await listKeys(store, ...CATALOG_FOLDERS);
  const ids = keys.map((key) => CATALOG_KEY.exec(key)?.[1]).filter((id) => id !== undefined);
  // An ID begins with its creation time.
  return [...new Set(ids)].sort();
}

/** Returns the first required object of a backup that is not among `existing`, or null if it is complete. */
export function findMissingKey({ id, parts }: BaseBackup, existing: ReadonlySet<string>): string | null {
  const { manifest, manifestCopy, part } = backupKeys(id);
  if (!existing.has(manifest) && !existing.has(manifestCopy)) return manifest;
  return numbersBetween(0, parts).map(part).find((key) => !existing.has(key)) ?? null;
}

/** Selects the immutable fields of an archive that are stored in the repository. */
export function storedIdentityOf(archive: WalArchive): StoredIdentity {
  const { id, cluster, host, marker, systemId, major, follows, origin, segmentBytes, bootstrappedAtMs, beganAtMs } =
    archive;
  return {
    id,
    cluster,
    host,
    marker,
    systemId,
    major,
    follows,
    origin,
    segmentBytes,
    bootstrappedAtMs,
    beganAtMs,
  };
}

/** Writes both catalog entries of a backup, which makes it visible to restores. */
export async function createCatalogEntry(store: ObjectStore, archive: WalArchive, backup: BaseBackup): Promise<void> {
  // Objects are immutable, so the fields that can change later exist only in the replicated state.
  const { isKept: _1, isTested: _2, damage: _3, isStandalone: _4, isAbandoned: _5, hasOldKey: _6, ...facts } = backup;
  const history = historyUpTo(archive.history, backup.timeline);
  const entry: CatalogEntry = { ...facts, identity: storedIdentityOf(archive), history };
  for (const key of backupKeys(backup.id).entries) await createJsonObject(store, key, entry);
}

/** Creates the error for data in the obsolete backup format. `subject` names where it was found. */
export function oldFormatError(subject: string): Error {
  return new Error(
    `${subject} has backup format 1, which is no longer supported. Nothing was changed. ` +
      "Restore it with the pgraft version that wrote it, and use an empty directory or prefix for new backups",
  );
}

/**
 * Returns a view of one archive within a repository. Listings show no subfolders, so archives could not be discovered
 * by their own folders. The `index` folder is therefore mapped to names in {@linkcode ARCHIVES_FOLDER}:
 *
 * ```text
 * index/identity  ->  archives/ID
 * index/BACKUP    ->  archives/ID.BACKUP
 * any other KEY   ->  ID/KEY
 * ```
 */
export function storeOfArchive(store: ObjectStore, id: string): ObjectStore {
  const identityPath = `${ARCHIVES_FOLDER}/${id}`;
  const pathOf = (key: string): string => {
    if (key === IDENTITY_KEY) return identityPath;
    if (key.startsWith(`${INDEX_FOLDER}/`)) return key.replace(`${INDEX_FOLDER}/`, `${identityPath}.`);
    return `${id}/${key}`;
  };
  return {
    create: (key, bytes) => store.create(pathOf(key), bytes),
    read: (key) => store.read(pathOf(key)),
    remove: (key) => store.remove(pathOf(key)),
    async list(folder): Promise<string[]> {
      if (folder !== INDEX_FOLDER) return await store.list(`${id}/${folder}`);
      const names: string[] = [];
      for (const stored of await store.list(ARCHIVES_FOLDER)) {
        const [archiveId, name = IDENTITY_NAME] = stored.split(".");
        if (archiveId === id) names.push(name);
      }
      return names;
    },
  };
}
