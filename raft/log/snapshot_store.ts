import { crc32 } from "node:zlib";
import { dataViewOf, decodeJson, encodeJson, invariant, messageOf } from "../../base/mod.ts";
import type { Index, SnapshotMeta, Term } from "../core/mod.ts";
import type { SnapshotWriter } from "../ports.ts";
import type { FileSystem, StoreFile } from "./file_system.ts";
import {
  CorruptLogError,
  ForeignStoreError,
  FORMAT_VERSION,
  getUint53,
  NewerFormatError,
  setUint53,
  SnapshotGoneError,
} from "./format.ts";

/** The number of snapshots kept. A slow member may still be receiving the older one. */
const KEPT_SNAPSHOTS = 2;
/** The limit on unsynced snapshot data, so that it does not delay syncs of the log. */
const MAX_UNSYNCED_BYTES = 8 * 1024 * 1024;
const TEMPORARY_SUFFIX = ".tmp";
/** Each block of a snapshot's content has its own checksum, so that any part read can be checked. */
const SNAPSHOT_BLOCK_BYTES = 64 * 1024;

const MAGIC = new TextEncoder().encode("PGRAFTSN");
const END_MAGIC = new TextEncoder().encode("NSTFARGP");
const PREFIX_BYTES = 20;
const TRAILER_BYTES = 32;
const MAX_META_BYTES = 1024 * 1024;

/** The snapshots of a store. */
export interface SnapshotStore {
  readonly directory: string;
  readonly files: FileSystem;
  readonly clusterId: string;
  readonly warn: (message: string) => void;
  /** Complete snapshots, the newest first. */
  kept: SnapshotFile[];
  /** The errors of the damaged snapshots that were skipped. */
  readonly damaged: readonly CorruptLogError[];
  /** The names of the snapshots that are being renamed into place. */
  readonly arriving: Set<string>;
  nextTemporary: number;
}

/**
 * Finds the newest snapshot that is complete. Changes nothing.
 *
 * @param warn Called for each damaged snapshot.
 * @throws {ForeignStoreError} When the newest is another cluster's.
 * @throws {NewerFormatError} When a newer version wrote it.
 */
export async function findSnapshots(
  files: FileSystem,
  directory: string,
  clusterId: string,
  warn: (message: string) => void,
): Promise<SnapshotStore> {
  const names = (await files.list()).filter(isSnapshotName).sort().reverse();
  const kept: SnapshotFile[] = [];
  const damaged: CorruptLogError[] = [];
  for (const name of names) {
    try {
      kept.push(await withSnapshot({ files, directory }, name, checkSnapshotFile));
      break;
    } catch (error) {
      if (!(error instanceof CorruptLogError)) throw error;
      damaged.push(error);
      warn(`Skipping a damaged snapshot. ${error.message}`);
    }
  }
  const owner = kept[0]?.clusterId ?? clusterId;
  if (owner !== clusterId) {
    throw new ForeignStoreError(
      `Directory "${directory}" holds a snapshot of cluster "${owner}", not of "${clusterId}": choose another directory`,
    );
  }
  return { directory, files, clusterId, warn, kept, damaged, arriving: new Set(), nextTemporary: 1 };
}

/** Opens a snapshot's file for the duration of `read`. */
async function withSnapshot<T>(
  { files, directory }: Pick<SnapshotStore, "files" | "directory">,
  name: string,
  read: (source: SnapshotSource) => Promise<T>,
): Promise<T> {
  const file = await files.open(name);
  try {
    return await read({ file, name, path: `${directory}/${name}` });
  } finally {
    file.close();
  }
}

/** Deletes the temporary files of interrupted snapshot writes. */
export async function removeTemporarySnapshots(files: FileSystem): Promise<void> {
  for (const name of await files.list()) {
    if (name.endsWith(TEMPORARY_SUFFIX)) await files.remove(name);
  }
}

/**
 * Reads a part of a snapshot; empty at the end.
 *
 * @throws {SnapshotGoneError} When it is not kept.
 * @throws {CorruptLogError} When it is damaged.
 */
export async function readStoredSnapshot(
  snapshots: SnapshotStore,
  index: Index,
  offset: number,
  maxBytes: number,
): Promise<Uint8Array> {
  const snapshot = snapshots.kept.find((each) => each.meta.index === index);
  if (snapshot === undefined) throw new SnapshotGoneError(index);
  return await withSnapshot(snapshots, snapshot.name, (source) => readBlocks(source, snapshot, offset, maxBytes));
}

/** A snapshot that is being written. */
interface SnapshotWriteState {
  readonly snapshots: SnapshotStore;
  readonly meta: Omit<SnapshotMeta, "sizeBytes">;
  readonly temporary: string;
  readonly file: StoreFile;
  readonly head: Uint8Array;
  contentBytes: number;
  unsyncedBytes: number;
  readonly blockCrcs: number[];
  open: boolean;
}

/**
 * Begins to write a snapshot.
 *
 * @throws {DiskFullError} When there is no space; so do the writer's functions.
 */
export async function createSnapshotWriter(
  snapshots: SnapshotStore,
  meta: Omit<SnapshotMeta, "sizeBytes">,
): Promise<SnapshotWriter> {
  const temporary = `${snapshots.nextTemporary++}${TEMPORARY_SUFFIX}`;
  const { index, term, configuration, configurationIndex } = meta;
  const described = { index, term, configuration, configurationIndex };
  const head = encodeSnapshotFileHeader({ clusterId: snapshots.clusterId, ...described });
  const file = await snapshots.files.create(temporary);
  const writing: SnapshotWriteState = {
    snapshots,
    meta: described,
    temporary,
    file,
    head,
    contentBytes: 0,
    unsyncedBytes: 0,
    blockCrcs: [],
    open: true,
  };
  await orAbort(writing, file.write(0, head));
  return {
    write: (data) => orAbort(writing, writeContent(writing, data)),
    commit: () => orAbort(writing, commitSnapshot(writing)),
    abort: () => abortSnapshot(writing),
  };
}

async function orAbort<T>(writing: SnapshotWriteState, work: Promise<T>): Promise<T> {
  try {
    return await work;
  } catch (error) {
    await abortSnapshot(writing);
    throw error;
  }
}

async function abortSnapshot(writing: SnapshotWriteState): Promise<void> {
  if (!writing.open) return;
  writing.open = false;
  const { file, snapshots, temporary: name } = writing;
  try {
    file.close();
    await snapshots.files.remove(name);
  } catch (error) {
    // The next start deletes it.
    snapshots.warn(`Snapshot "${name}" cannot be removed: ${messageOf(error)}`);
  }
}

async function writeContent(writing: SnapshotWriteState, data: Uint8Array): Promise<void> {
  const { index } = writing.meta;
  invariant(writing.open, `the writer of snapshot ${index} is closed`);
  const at = writing.head.length + writing.contentBytes;
  await writing.file.write(at, data);
  addChecksums(writing, data);
  writing.contentBytes += data.length;
  writing.unsyncedBytes += data.length;
  if (writing.unsyncedBytes < MAX_UNSYNCED_BYTES) return;
  writing.unsyncedBytes = 0;
  await writing.file.syncData();
}

function addChecksums(writing: SnapshotWriteState, data: Uint8Array): void {
  const { blockCrcs, contentBytes } = writing;
  let at = 0;
  while (at < data.length) {
    const filled = (contentBytes + at) % SNAPSHOT_BLOCK_BYTES;
    const part = data.subarray(at, at + SNAPSHOT_BLOCK_BYTES - filled);
    if (filled === 0) blockCrcs.push(crc32(part));
    else {
      const block = blockCrcs.length - 1;
      blockCrcs[block] = crc32(part, blockCrcs[block]);
    }
    at += part.length;
  }
}

async function commitSnapshot(writing: SnapshotWriteState): Promise<SnapshotMeta> {
  const { snapshots, file, head, contentBytes, blockCrcs } = writing;
  const { index, term } = writing.meta;
  invariant(writing.open, `the writer of snapshot ${index} is closed`);
  const end = encodeSnapshotTrailer(head, contentBytes, blockCrcs);
  await file.write(head.length + contentBytes, end);
  await file.syncData();
  const name = snapshotName(index, term);
  snapshots.arriving.add(name);
  try {
    await snapshots.files.rename(writing.temporary, name);
    writing.open = false;
    file.close();
    await snapshots.files.syncDirectory();
    const meta = { ...writing.meta, sizeBytes: contentBytes };
    const rest = snapshots.kept.filter((each) => each.name !== name);
    rest.push({
      name,
      meta,
      clusterId: snapshots.clusterId,
      contentAt: head.length,
      blockCrcs: Uint32Array.from(blockCrcs),
    });
    rest.sort((a, b) => b.meta.index - a.meta.index);
    snapshots.kept = rest.slice(0, KEPT_SNAPSHOTS);
    await removeOlder(snapshots);
    return meta;
  } finally {
    snapshots.arriving.delete(name);
  }
}

/** Whether a snapshot must be kept. Checked per file, because others may be committed concurrently. */
function isWanted(snapshots: SnapshotStore, name: string): boolean {
  return snapshots.arriving.has(name) || snapshots.kept.some((each) => each.name === name);
}

async function removeOlder(snapshots: SnapshotStore): Promise<void> {
  for (const name of await snapshots.files.list()) {
    if (!isSnapshotName(name) || isWanted(snapshots, name)) continue;
    try {
      await snapshots.files.remove(name);
    } catch (error) {
      snapshots.warn(`Snapshot "${name}" cannot be removed: ${messageOf(error)}`);
    }
  }
}

/** The header of a snapshot file. */
interface SnapshotFileHeader extends Omit<SnapshotMeta, "sizeBytes"> {
  readonly clusterId: string;
}

/** A complete snapshot's file. */
export interface SnapshotFile {
  readonly name: string;
  readonly meta: SnapshotMeta;
  readonly clusterId: string;
  /** Where the content begins. */
  readonly contentAt: number;
  /** The checksum of each block. */
  readonly blockCrcs: Uint32Array;
}

/** Returns the file name of a snapshot. Names sort in index order. */
export function snapshotName(index: Index, term: Term): string {
  const pad = (value: number): string => String(value).padStart(16, "0");
  return `${pad(index)}-${pad(term)}.snapshot`;
}

/** Whether a file name is that of a committed snapshot, and not of a temporary or other file. */
function isSnapshotName(name: string): boolean {
  return /^\d{16}-\d{16}\.snapshot$/.test(name);
}

/** Encodes a snapshot's header. */
function encodeSnapshotFileHeader(head: SnapshotFileHeader): Uint8Array {
  const json = encodeJson(head);
  const bytes = new Uint8Array(PREFIX_BYTES + json.length);
  const view = dataViewOf(bytes);
  bytes.set(MAGIC);
  view.setUint32(8, FORMAT_VERSION, true);
  view.setUint32(12, json.length, true);
  bytes.set(json, PREFIX_BYTES);
  view.setUint32(16, crc32(json, crc32(bytes.subarray(0, 16))), true);
  return bytes;
}

/** Encodes what comes after a snapshot's content: the blocks' checksums and a trailer. */
function encodeSnapshotTrailer(head: Uint8Array, contentBytes: number, blockCrcs: readonly number[]): Uint8Array {
  const table = blockCrcs.length * 4;
  const bytes = new Uint8Array(table + TRAILER_BYTES);
  const view = dataViewOf(bytes);
  blockCrcs.forEach((crc, at) => view.setUint32(at * 4, crc, true));
  setUint53(view, table, contentBytes);
  view.setUint32(table + 8, SNAPSHOT_BLOCK_BYTES, true);
  view.setUint32(table + 12, crc32(head), true);
  view.setUint32(table + 16, crc32(bytes.subarray(0, table + 16)), true);
  bytes.set(END_MAGIC, table + 24);
  return bytes;
}

/** A snapshot's open file. Errors name its path. */
interface SnapshotSource {
  readonly file: StoreFile;
  readonly name: string;
  readonly path: string;
}

async function readPart({ file, path }: SnapshotSource, offset: number, length: number): Promise<Uint8Array> {
  const bytes = new Uint8Array(length);
  const count = await file.read(offset, bytes);
  if (count < length) throw new CorruptLogError(path, offset + count, "the file ends early");
  return bytes;
}

async function readHead(source: SnapshotSource): Promise<{ bytes: Uint8Array; head: SnapshotFileHeader }> {
  const { name, path } = source;
  const prefix = await readPart(source, 0, PREFIX_BYTES);
  const view = dataViewOf(prefix);
  if (!MAGIC.every((byte, at) => prefix[at] === byte)) {
    throw new CorruptLogError(path, 0, "it does not begin as a snapshot");
  }
  const length = view.getUint32(12, true);
  if (length > MAX_META_BYTES) throw new CorruptLogError(path, 12, "its header is too long");
  const bytes = await readPart(source, 0, PREFIX_BYTES + length);
  const json = bytes.subarray(PREFIX_BYTES);
  const crc = crc32(json, crc32(bytes.subarray(0, 16)));
  if (crc !== view.getUint32(16, true)) throw new CorruptLogError(path, PREFIX_BYTES, "wrong checksum of its header");
  const version = view.getUint32(8, true);
  if (version > FORMAT_VERSION) throw new NewerFormatError(name, version);
  // The checksum and version are valid, so the JSON needs no validation.
  return { bytes, head: decodeJson(json) };
}

async function readSnapshotFile(source: SnapshotSource): Promise<SnapshotFile> {
  const { file, name, path } = source;
  const size = await file.size();
  const { bytes, head } = await readHead(source);
  const trailerAt = size - TRAILER_BYTES;
  if (trailerAt < bytes.length) throw new CorruptLogError(path, size, "the file ends early");
  const trailer = await readPart(source, trailerAt, TRAILER_BYTES);
  const view = dataViewOf(trailer);
  const sizeBytes = getUint53(view, 0);
  const blocks = Math.ceil(sizeBytes / SNAPSHOT_BLOCK_BYTES);
  const tableAt = bytes.length + sizeBytes;
  const whole = END_MAGIC.every((byte, at) => trailer[24 + at] === byte) && tableAt + blocks * 4 === trailerAt &&
    view.getUint32(12, true) === crc32(bytes);
  if (!whole) throw new CorruptLogError(path, trailerAt, "its trailer does not fit");
  const table = await readPart(source, tableAt, blocks * 4);
  const crc = crc32(trailer.subarray(0, 16), crc32(table));
  if (crc !== view.getUint32(16, true)) throw new CorruptLogError(path, tableAt, "wrong checksum of its trailer");
  const blockCrcs = new Uint32Array(blocks);
  const tableView = dataViewOf(table);
  for (let at = 0; at < blocks; at++) blockCrcs[at] = tableView.getUint32(at * 4, true);
  const { clusterId, ...rest } = head;
  return { name, meta: { ...rest, sizeBytes }, clusterId, contentAt: bytes.length, blockCrcs };
}

/**
 * Reads a part of a snapshot's content and verifies its checksums; empty at the end.
 *
 * @throws {CorruptLogError} When it is damaged.
 */
async function readBlocks(
  source: SnapshotSource,
  snapshot: SnapshotFile,
  offset: number,
  length: number,
): Promise<Uint8Array> {
  const size = snapshot.meta.sizeBytes;
  const end = Math.min(size, offset + length);
  if (offset >= end) return new Uint8Array(0);
  const first = Math.floor(offset / SNAPSHOT_BLOCK_BYTES);
  const from = first * SNAPSHOT_BLOCK_BYTES;
  const to = Math.ceil(end / SNAPSHOT_BLOCK_BYTES) * SNAPSHOT_BLOCK_BYTES;
  const span = Math.min(size, to) - from;
  const bytes = await readPart(source, snapshot.contentAt + from, span);
  for (let at = 0; at < span; at += SNAPSHOT_BLOCK_BYTES) {
    const block = bytes.subarray(at, at + SNAPSHOT_BLOCK_BYTES);
    const number = first + at / SNAPSHOT_BLOCK_BYTES;
    if (crc32(block) !== snapshot.blockCrcs[number]) {
      const where = snapshot.contentAt + from + at;
      throw new CorruptLogError(source.path, where, "wrong checksum of a block");
    }
  }
  return bytes.subarray(offset - from, end - from);
}

/**
 * Reads a snapshot file's metadata and verifies all of its checksums.
 *
 * @throws {CorruptLogError} When it is incomplete or damaged.
 * @throws {NewerFormatError} When a newer version wrote it.
 */
async function checkSnapshotFile(source: SnapshotSource): Promise<SnapshotFile> {
  const snapshot = await readSnapshotFile(source);
  const step = SNAPSHOT_BLOCK_BYTES * 16;
  for (let at = 0; at < snapshot.meta.sizeBytes; at += step) await readBlocks(source, snapshot, at, step);
  return snapshot;
}
