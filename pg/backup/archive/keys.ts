import { decodeJson, encodeJson, forEachInParallel, hex, numbersBetween, present } from "../../../base/mod.ts";
import {
  type BaseBackup,
  type Bytes,
  type CatalogEntry,
  historyUpTo,
  type ObjectStore,
  parseWalHistory,
  type StoredIdentity,
  type WalArchive,
  type WalHistory,
} from "./types.ts";

const MAX_READS = 8;

/** The folder that lists a target's archives, with a copy of each one's catalog. */
export const ARCHIVES_FOLDER = "archives";
export const IDENTITY_KEY = "index/identity";
/** Each entry is stored in both, so that the loss of one object loses no backup. */
export const CATALOG_FOLDERS = ["catalog", "index"];

/** Formats a time for an ID: `20270131-020000`. */
export function compactTime(atMs: number): string {
  return new Date(atMs).toISOString().slice(0, 19).replaceAll(/[-:]/g, "").replace("T", "-");
}

export function historyKey(timeline: number): string {
  return `history/${hex(timeline, 8)}`;
}

/** The timelines whose primaries have archived, oldest first. */
export async function listArchivedTimelines(store: ObjectStore): Promise<number[]> {
  return (await store.list("history")).filter((name) => /^[0-9A-F]{8}$/.test(name)).map((name) => parseInt(name, 16));
}

async function readArchivedHistory(store: ObjectStore, timeline: number): Promise<WalHistory> {
  return parseWalHistory(timeline, new TextDecoder().decode(await readObject(store, historyKey(timeline))));
}

/** Reads all histories, by timeline. Each also gives those of its older timelines, so the loss of one rarely matters. */
export async function readHistories(
  store: ObjectStore,
  known: readonly WalHistory[] = [],
): Promise<Map<number, WalHistory>> {
  const found = [...known];
  await forEachInParallel(await listArchivedTimelines(store), MAX_READS, async (timeline) => {
    found.push(await readArchivedHistory(store, timeline).catch(nullIfDamaged) ?? []);
  });
  const histories = new Map<number, WalHistory>();
  for (const history of found) {
    for (const { timeline } of history) {
      if (!histories.has(timeline)) histories.set(timeline, historyUpTo(history, timeline));
    }
  }
  return histories;
}

export function newestHistory(histories: ReadonlyMap<number, WalHistory>): WalHistory {
  return histories.get(Math.max(...histories.keys())) ?? [];
}

export function claimKey(number: number): string {
  return `claims/${hex(number, 8)}`;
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
    entries: CATALOG_FOLDERS.map((one) => `${one}/${id}`),
    folder,
    manifest: `${folder}/manifest`,
    manifestCopy: `${folder}/manifest.copy`,
    part: (number) => `${folder}/${hex(number, 8)}`,
  };
}

/** Lists the keys in folders. */
export async function listKeys(store: ObjectStore, ...folders: string[]): Promise<string[]> {
  const lists = await Promise.all(folders.map(async (one) => (await store.list(one)).map((name) => `${one}/${name}`)));
  return lists.flat();
}

/** The IDs of the backups that have an entry in the catalog, oldest first. */
export async function listCatalog(store: ObjectStore): Promise<string[]> {
  const keys = await listKeys(store, ...CATALOG_FOLDERS);
  return [...new Set(keys.flatMap((key) => /\/([\d-]+)$/.exec(key)?.[1] ?? []))].sort();
}

/** What a backup lacks of its own objects, given the keys in its folder; null if it has all. */
export function findMissingKey({ id, parts }: BaseBackup, there: ReadonlySet<string>): string | null {
  const { manifest, manifestCopy, part } = backupKeys(id);
  if (!there.has(manifest) && !there.has(manifestCopy)) return manifest;
  return numbersBetween(0, parts).map(part).find((key) => !there.has(key)) ?? null;
}

export function storedIdentityOf(archive: WalArchive): StoredIdentity {
  const { id, cluster, target, marker, systemId, major, follows, origin, segmentBytes, bootstrappedAtMs, beganAtMs } =
    archive;
  return {
    id,
    cluster,
    target,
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

/** Enters a backup on the archive's history in the target's catalog. */
export async function createCatalogEntry(store: ObjectStore, archive: WalArchive, backup: BaseBackup): Promise<void> {
  // What the cluster learns of a backup later stays in its state.
  const { isKept: _1, isTested: _2, damage: _3, isStandalone: _4, isAbandoned: _5, hasOldKey: _6, ...facts } = backup;
  const history = historyUpTo(archive.history, backup.timeline);
  const entry: CatalogEntry = { ...facts, identity: storedIdentityOf(archive), history };
  for (const key of backupKeys(backup.id).entries) await createJsonObject(store, key, entry);
}

/** What is in the archive is wrong or missing. A target that is away, or a lack of room, is no damage. */
export class ArchiveDamage extends Error {
  override readonly name: string = "ArchiveDamage";
}

/** An object is intact, but has a key that is no longer trusted. */
export class ReplacedKey extends ArchiveDamage {
  override readonly name = "ReplacedKey";
}

/** The target does not answer now, and another try may work. A refusal, as for wrong credentials, is a plain error. */
export class RepositoryUnavailable extends Error {
  override readonly name = "RepositoryUnavailable";
}

export function oldFormatError(subject: string): Error {
  return new Error(
    `${subject} has backup format 1, which is no longer supported. Nothing was changed. ` +
      "Restore it with the pgraft version that wrote it, and use an empty directory or prefix for new backups",
  );
}

/** Reads an object that must exist. */
export async function readObject(store: ObjectStore, key: string): Promise<Bytes> {
  const bytes = await store.read(key);
  if (bytes !== null) return bytes;
  throw new ArchiveDamage(
    `The archive lacks ${key}. If it has not just expired, find out who removes objects, and make a full backup`,
  );
}

/** Reads what {@linkcode createJsonObject} has stored. */
export async function readJsonObject<T>(store: ObjectStore, key: string): Promise<T> {
  return decodeJson(await readObject(store, key));
}

/** Reads the first sound copy of an object. If all are missing or damaged, it throws what is wrong with the first. */
export async function readAnyCopy<T>(keys: readonly string[], read: (key: string) => Promise<T>): Promise<T> {
  let first: ArchiveDamage | null = null;
  for (const key of keys) {
    try {
      return await read(key);
    } catch (error) {
      if (!(error instanceof ArchiveDamage)) throw error;
      first ??= error;
    }
  }
  throw present(first, "a copy");
}

/** Stores a value, unless its key is taken. */
export function createJsonObject(store: ObjectStore, key: string, value: object): Promise<"created" | "exists"> {
  return store.create(key, encodeJson(value));
}

/** The part of a target that one archive has. A listing shows no folders, so its `index` is in {@linkcode ARCHIVES_FOLDER}. */
export function storeOfArchive(store: ObjectStore, id: string): ObjectStore {
  const own = `${ARCHIVES_FOLDER}/${id}`;
  const pathOf = (key: string): string =>
    key === IDENTITY_KEY ? own : key.startsWith("index/") ? key.replace("index/", `${own}.`) : `${id}/${key}`;
  return {
    create: (key, bytes) => store.create(pathOf(key), bytes),
    read: (key) => store.read(pathOf(key)),
    remove: (key) => store.remove(pathOf(key)),
    async list(folder): Promise<string[]> {
      if (folder !== "index") return await store.list(`${id}/${folder}`);
      return (await store.list(ARCHIVES_FOLDER)).map((name) => name.split(".")).filter(([archive]) => archive === id)
        .map(([, name = "identity"]) => name);
    },
  };
}

/** For `catch()`: other errors, such as a target that is away, say nothing about the object. */
export function nullIfDamaged(error: unknown): null {
  if (error instanceof ArchiveDamage) return null;
  throw error;
}

/** Like {@linkcode nullIfDamaged}, for a caller that wants to say what is damaged. */
export function damageOf(error: unknown): ArchiveDamage {
  if (error instanceof ArchiveDamage) return error;
  throw error;
}
