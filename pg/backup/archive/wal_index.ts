/**
 * The layout of archived WAL: folders of consecutive objects, and an index of the folders.
 *
 * A folder has one writer, which enters it in the index before the first upload. When the folder is full, the writer
 * adds a summary entry with its end. Readers take the range of such a folder from the index, and list it only to read
 * its WAL. The other folders must be listed: the current one, and one for each restart or failover.
 *
 * ```text
 * wal/FOLDER/START-END-DURABLE-TIME   WAL from one segment
 * wal-index/FOLDER.a and FOLDER.b     two empty entries that announce the folder
 * wal-index/FOLDER-END-TIME           the empty summary entry of a full folder
 * ```
 *
 * FOLDER is CLAIM-TIMELINE-START. CLAIM is the sequence number with which the writer took ownership of the archive
 * (`claims.ts`). TIME is in decimal Unix milliseconds, and all other fields are hexadecimal. Readers ignore other
 * names.
 *
 * @module
 */
import { forEachInParallel, hex, type Lsn } from "../../../base/mod.ts";
import type { ObjectStore } from "./object_store.ts";

export const WAL_FOLDER = "wal";
export const WAL_INDEX = "wal-index";
const MAX_LISTINGS = 8;
/** The folder's claim, timeline and start, followed by the letter of a copy, or by a summary's end and time. */
const ENTRY_NAME = /^([\dA-F]{8}-([\dA-F]{8})-([\dA-F]{16}))(?:\.[ab]|-([\dA-F]{16})-(\d+))$/;
const OBJECT_NAME = /^([\dA-F]{16})-([\dA-F]{16})-([\dA-F]{16})-(\d+)$/;

/** WAL on the history that leads to a timeline. */
export interface WalRange {
  readonly timeline: number;
  readonly startLsn: Lsn;
  readonly endLsn: Lsn;
}

interface StoredRange extends WalRange {
  readonly key: string;
  /** Every commit that was acknowledged before this time is before `endLsn`. */
  readonly atMs: number;
}

/** An object with WAL of one segment. Its timeline is that of the primary that uploaded it. */
export interface WalObject extends StoredRange {
  readonly kind: "object";
  /** How far the archive was complete when its upload began. */
  readonly durableLsn: Lsn;
}

/** An index entry that stands for all objects of a full folder. */
export interface FolderSummary extends StoredRange {
  readonly kind: "summary";
  readonly folder: string;
}

export type ArchivedRange = WalObject | FolderSummary;

/** A folder as the index describes it. Only a full folder can have a summary. */
export interface WalFolder {
  readonly name: string;
  readonly timeline: number;
  readonly startLsn: Lsn;
  readonly summary: FolderSummary | null;
  /** The keys of its index entries. */
  readonly entries: readonly string[];
}

/** Each writer starts with a new claim, so names are unique and sort in the order of their creation. */
export function walFolderName(claim: number, timeline: number, startLsn: Lsn): string {
  return `${hex(claim, 8)}-${hex(timeline, 8)}-${hex(startLsn, 16)}`;
}

/** Returns the claim number with which a folder's name starts. */
export function claimOfFolder(folder: string): number {
  return parseInt(folder, 16);
}

/** Returns a WAL object's key. It carries all metadata, so a listing is enough to plan a restore. */
export function walObjectKey(folder: string, object: Omit<WalObject, "kind" | "key" | "timeline">): string {
  const { startLsn, endLsn, durableLsn, atMs } = object;
  return `${WAL_FOLDER}/${folder}/${hex(startLsn, 16)}-${hex(endLsn, 16)}-${hex(durableLsn, 16)}-${atMs}`;
}

/** Returns the keys of a folder's index entries. There are two, as the loss of the newest would go unnoticed. */
export function folderEntryKeys(folder: string): string[] {
  return [`${WAL_INDEX}/${folder}.a`, `${WAL_INDEX}/${folder}.b`];
}

/** Enters a folder in the index. This must precede its first upload, or readers would not find that WAL. */
export async function createFolderEntries(store: ObjectStore, folder: string): Promise<void> {
  for (const key of folderEntryKeys(folder)) await store.create(key, new Uint8Array());
}

/** Marks a folder as full, and records where its WAL ends. */
export async function createFolderSummary(
  store: ObjectStore,
  folder: string,
  endLsn: Lsn,
  atMs: number,
): Promise<void> {
  await store.create(`${WAL_INDEX}/${folder}-${hex(endLsn, 16)}-${atMs}`, new Uint8Array());
}

/** Lists the index, oldest folder first. */
export async function listWalFolders(store: ObjectStore): Promise<WalFolder[]> {
  const folders = new Map<string, WalFolder>();
  for (const entry of await store.list(WAL_INDEX)) {
    const [, name, timeline, start, end, time] = ENTRY_NAME.exec(entry) ?? [];
    if (!name || !timeline || !start) continue;
    const key = `${WAL_INDEX}/${entry}`;
    const origin = { timeline: parseInt(timeline, 16), startLsn: parseInt(start, 16) };
    const folder = folders.get(name) ?? { name, ...origin, summary: null, entries: [] };
    let { summary } = folder;
    if (end) summary = { kind: "summary", key, folder: name, ...origin, endLsn: parseInt(end, 16), atMs: Number(time) };
    folders.set(name, { ...folder, summary, entries: [...folder.entries, key] });
  }
  return [...folders.values()];
}

/** Lists all objects of a folder, by their start. */
export async function listWalObjects(store: ObjectStore, folder: string, timeline: number): Promise<WalObject[]> {
  const objects: WalObject[] = [];
  for (const name of await store.list(`${WAL_FOLDER}/${folder}`)) {
    const [, start, end, durable, time] = OBJECT_NAME.exec(name) ?? [];
    if (!start || !end || !durable) continue;
    objects.push({
      kind: "object",
      key: `${WAL_FOLDER}/${folder}/${name}`,
      timeline,
      startLsn: parseInt(start, 16),
      endLsn: parseInt(end, 16),
      durableLsn: parseInt(durable, 16),
      atMs: Number(time),
    });
  }
  return objects;
}

/** Returns the summaries of folders, and lists those that have none. The result is in no particular order. */
export async function listRanges(store: ObjectStore, folders: readonly WalFolder[]): Promise<ArchivedRange[]> {
  const ranges: ArchivedRange[] = [];
  await forEachInParallel(folders, MAX_LISTINGS, async ({ name, timeline, summary }) => {
    if (summary) ranges.push(summary);
    else ranges.push(...await listWalObjects(store, name, timeline));
  });
  return ranges;
}

/** Lists the archived WAL. The result is complete only from the folder `since` on. */
export async function listArchivedWal(store: ObjectStore, since = ""): Promise<ArchivedRange[]> {
  const folders = await listWalFolders(store);
  // The folder before `since` is listed too: its writer may have uploaded more than it had committed before a restart.
  // Older folders contribute only their summaries, which need no further request.
  const first = folders.findLastIndex(({ name }) => name < since);
  return await listRanges(store, folders.filter(({ summary }, index) => index >= first || summary));
}
