import { decodeJson, encodeJson, type Lsn } from "../../base/mod.ts";
import { type Bytes, type ObjectStore, parseWalHistory, type WalHistory } from "./types.ts";

/** A part of one segment file. */
export interface WalRange {
  readonly timeline: number;
  readonly startLsn: Lsn;
  readonly endLsn: Lsn;
}

/** Archived WAL: a whole segment in the folder `wal`, or a part of an unfinished one in `tail`. */
export interface WalObject extends WalRange {
  readonly folder: "wal" | "tail";
  /** Every commit that was acknowledged before this time is before `endLsn`. */
  readonly atMs: number;
}

/** Formats a time for an ID: `20270131-020000`. */
export function compactTime(atMs: number): string {
  return new Date(atMs).toISOString().slice(0, 19).replaceAll(/[-:]/g, "").replace("T", "-");
}

function hex(value: number, digits: number): string {
  return value.toString(16).toUpperCase().padStart(digits, "0");
}

/** The key of archived WAL. Only one primary ever writes a timeline, so a key never has two contents. */
export function walObjectKey({ folder, timeline, startLsn, endLsn, atMs }: WalObject): string {
  return `${folder}/${hex(timeline, 8)}-${hex(startLsn, 16)}-${hex(endLsn, 16)}-${atMs}`;
}

/** Lists archived WAL. */
export async function listWalObjects(store: ObjectStore, folder: WalObject["folder"]): Promise<WalObject[]> {
  return (await store.list(folder)).flatMap((name) => {
    const match = /^([0-9A-F]{8})-([0-9A-F]{16})-([0-9A-F]{16})-(\d+)$/.exec(name);
    const [timeline = 0, startLsn = 0, endLsn = 0] = match?.slice(1).map((part) => parseInt(part, 16)) ?? [];
    return match ? [{ folder, timeline, startLsn, endLsn, atMs: Number(match[4]) }] : [];
  });
}

/** Lists all archived WAL. A tail goes only after its segment has come, so in this order nothing is missed. */
export async function listArchivedWal(store: ObjectStore): Promise<WalObject[]> {
  return [...await listWalObjects(store, "tail"), ...await listWalObjects(store, "wal")];
}

export function historyKey(timeline: number): string {
  return `history/${hex(timeline, 8)}`;
}

/** The newest timeline whose primary has archived; 0 for none. */
export async function newestArchivedTimeline(store: ObjectStore): Promise<number> {
  return parseInt((await store.list("history")).findLast((name) => /^[0-9A-F]{8}$/.test(name)) ?? "0", 16);
}

export async function readArchivedHistory(store: ObjectStore, timeline: number): Promise<WalHistory> {
  return parseWalHistory(timeline, new TextDecoder().decode(await readObject(store, historyKey(timeline))));
}

/** The keys of a backup. Its entry in the catalog is written last and removed first. */
export function backupKeys(id: string): {
  readonly entry: string;
  readonly folder: string;
  readonly manifest: string;
  readonly manifestCopy: string;
  readonly part: (number: number) => string;
} {
  const folder = `base/${id}`;
  return {
    entry: `catalog/${id}`,
    folder,
    manifest: `${folder}/manifest`,
    manifestCopy: `${folder}/manifest.copy`,
    part: (number) => `${folder}/${hex(number, 8)}`,
  };
}

/** What is in the archive is wrong or missing. A target that is away, or a lack of room, is no damage. */
export class ArchiveDamage extends Error {
  override readonly name = "ArchiveDamage";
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

/** Stores a value, unless its key is taken. */
export function createJsonObject(store: ObjectStore, key: string, value: object): Promise<"created" | "exists"> {
  return store.create(key, encodeJson(value));
}

/** The part of a target that one archive has. */
export function storeOfArchive(store: ObjectStore, id: string): ObjectStore {
  return {
    create: (key, bytes) => store.create(`${id}/${key}`, bytes),
    read: (key) => store.read(`${id}/${key}`),
    list: (folder) => store.list(`${id}/${folder}`),
    remove: (key) => store.remove(`${id}/${key}`),
  };
}
