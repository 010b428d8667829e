/**
 * Manages the snapshot files in a store's directory. A snapshot is written under a temporary name, synced, and then
 * renamed, so a crash never leaves a partial file under a final name.
 *
 * @module
 */
import { crc32 } from "node:zlib";
import { invariant, messageOf } from "../../base/mod.ts";
import type { Index, SnapshotMeta } from "../core/mod.ts";
import type { SnapshotWriter } from "../ports.ts";
import type { FileSystem, StoreFile } from "./file_system.ts";
import { CorruptLogError, ForeignStoreError, SnapshotGoneError } from "./errors.ts";
import {
  checkSnapshotFile,
  encodeSnapshotFileHeader,
  encodeSnapshotTrailer,
  isSnapshotName,
  readBlocks,
  SNAPSHOT_BLOCK_BYTES,
  type SnapshotFile,
  snapshotName,
  type SnapshotSource,
} from "./snapshot_file.ts";

/** The number of snapshots kept. A slow member may still be receiving the older one. */
const KEPT_SNAPSHOTS = 2;
/** The limit on unsynced snapshot data, so that it does not delay syncs of the log. */
const MAX_UNSYNCED_BYTES = 8 * 1024 * 1024;
const TEMPORARY_SUFFIX = ".tmp";

/** The snapshots of a store. */
export interface SnapshotStore {
  readonly directory: string;
  readonly files: FileSystem;
  readonly clusterId: string;
  readonly warn: (message: string) => void;
  /** Complete snapshots, the newest first. */
  complete: SnapshotFile[];
  /** The errors of the damaged snapshots that were skipped. */
  readonly damaged: readonly CorruptLogError[];
  /** The names of the snapshots that are being renamed into place. */
  readonly committing: Set<string>;
  /** The number of the next temporary file. It can restart at 1, because opening the store deletes those files. */
  nextTemporary: number;
}

/**
 * Finds the newest intact snapshot, without changing any file. Older ones are not read. The caller must check that the
 * log does not depend on a newer snapshot that was skipped as damaged.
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
  const complete: SnapshotFile[] = [];
  const damaged: CorruptLogError[] = [];
  for (const name of names) {
    try {
      complete.push(await withSnapshot({ files, directory }, name, checkSnapshotFile));
      break;
    } catch (error) {
      if (!(error instanceof CorruptLogError)) throw error;
      damaged.push(error);
      warn(`Skipping a corrupted snapshot. ${error.message}`);
    }
  }
  const owner = complete[0]?.clusterId;
  if (owner !== undefined && owner !== clusterId) {
    throw new ForeignStoreError(
      `Directory "${directory}" contains a snapshot of cluster "${owner}", expected ` +
        `"${clusterId}". Choose another directory`,
    );
  }
  return { directory, files, clusterId, warn, complete, damaged, committing: new Set(), nextTemporary: 1 };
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
  const snapshot = snapshots.complete.find((stored) => stored.meta.index === index);
  if (snapshot === undefined) throw new SnapshotGoneError(index);
  return await withSnapshot(snapshots, snapshot.name, (source) => readBlocks(source, snapshot, offset, maxBytes));
}

/** A snapshot that is being written. */
interface SnapshotWriteState {
  readonly snapshots: SnapshotStore;
  readonly meta: Omit<SnapshotMeta, "sizeBytes">;
  /** The name of the file until it is committed. */
  readonly temporary: string;
  readonly file: StoreFile;
  /** The encoded header, which precedes the content. */
  readonly head: Uint8Array;
  contentBytes: number;
  unsyncedBytes: number;
  readonly blockCrcs: number[];
  /** False once the file has been renamed or the write aborted. An abort then has nothing to clean up. */
  isOpen: boolean;
}

/**
 * Begins to write a snapshot. Calls on one writer must not overlap, but several writers may be open at once.
 *
 * @throws {DiskFullError} When there is no space; so do the writer's functions.
 */
export async function createSnapshotWriter(
  snapshots: SnapshotStore,
  meta: Omit<SnapshotMeta, "sizeBytes">,
): Promise<SnapshotWriter> {
  const temporary = `${snapshots.nextTemporary++}${TEMPORARY_SUFFIX}`;
  const { index, term, configuration, configurationIndex } = meta;
  const metadata = { index, term, configuration, configurationIndex };
  const head = encodeSnapshotFileHeader({ clusterId: snapshots.clusterId, ...metadata });
  const file = await snapshots.files.create(temporary);
  const writing: SnapshotWriteState = {
    snapshots,
    meta: metadata,
    temporary,
    file,
    head,
    contentBytes: 0,
    unsyncedBytes: 0,
    blockCrcs: [],
    isOpen: true,
  };
  await orAbort(writing, file.write(0, head));
  return {
    write: (data) => orAbort(writing, writeContent(writing, data)),
    commit: () => orAbort(writing, commitSnapshot(writing)),
    abort: () => abortSnapshot(writing),
  };
}

/** Awaits a write, and deletes the temporary file if it fails. */
async function orAbort<T>(writing: SnapshotWriteState, work: Promise<T>): Promise<T> {
  try {
    return await work;
  } catch (error) {
    await abortSnapshot(writing);
    throw error;
  }
}

async function abortSnapshot(writing: SnapshotWriteState): Promise<void> {
  if (!writing.isOpen) return;
  writing.isOpen = false;
  const { file, snapshots, temporary: name } = writing;
  try {
    file.close();
    await snapshots.files.remove(name);
  } catch (error) {
    // The next start deletes it.
    snapshots.warn(`Could not remove snapshot "${name}": ${messageOf(error)}`);
  }
}

async function writeContent(writing: SnapshotWriteState, data: Uint8Array): Promise<void> {
  const { index } = writing.meta;
  invariant(writing.isOpen, `the writer of snapshot ${index} is closed`);
  const position = writing.head.length + writing.contentBytes;
  await writing.file.write(position, data);
  addChecksums(writing, data);
  writing.contentBytes += data.length;
  writing.unsyncedBytes += data.length;
  if (writing.unsyncedBytes < MAX_UNSYNCED_BYTES) return;
  writing.unsyncedBytes = 0;
  await writing.file.syncData();
}

/** Extends the block checksums by `data`, which may start and end in the middle of a block. */
function addChecksums(writing: SnapshotWriteState, data: Uint8Array): void {
  const { blockCrcs, contentBytes } = writing;
  let position = 0;
  while (position < data.length) {
    const filled = (contentBytes + position) % SNAPSHOT_BLOCK_BYTES;
    const part = data.subarray(position, position + SNAPSHOT_BLOCK_BYTES - filled);
    if (filled === 0) {
      blockCrcs.push(crc32(part));
    } else {
      const block = blockCrcs.length - 1;
      blockCrcs[block] = crc32(part, blockCrcs[block]);
    }
    position += part.length;
  }
}

/** Completes the file, makes it durable under its final name, and deletes the snapshots that it supersedes. */
async function commitSnapshot(writing: SnapshotWriteState): Promise<SnapshotMeta> {
  const { snapshots, file, head, contentBytes, blockCrcs } = writing;
  const { index, term } = writing.meta;
  invariant(writing.isOpen, `the writer of snapshot ${index} is closed`);
  const trailer = encodeSnapshotTrailer(head, contentBytes, blockCrcs);
  await file.write(head.length + contentBytes, trailer);
  await file.syncData();

  const name = snapshotName(index, term);
  // Until the file is listed in `complete`, this keeps a concurrent commit from deleting it.
  snapshots.committing.add(name);
  try {
    await snapshots.files.rename(writing.temporary, name);
    writing.isOpen = false;
    file.close();
    await snapshots.files.syncDirectory();

    // Older snapshots may be deleted only now that this one is durable under its final name.
    const meta = { ...writing.meta, sizeBytes: contentBytes };
    registerSnapshot(snapshots, {
      name,
      meta,
      clusterId: snapshots.clusterId,
      contentAt: head.length,
      blockCrcs: Uint32Array.from(blockCrcs),
    });
    await removeUnretained(snapshots);
    return meta;
  } finally {
    snapshots.committing.delete(name);
  }
}

/** Lists a committed snapshot in place of any with the same name, and keeps only the newest ones listed. */
function registerSnapshot(snapshots: SnapshotStore, added: SnapshotFile): void {
  const others = snapshots.complete.filter((stored) => stored.name !== added.name);
  const newestFirst = [...others, added].sort((a, b) => b.meta.index - a.meta.index);
  snapshots.complete = newestFirst.slice(0, KEPT_SNAPSHOTS);
}

/** Whether a snapshot must be kept. Checked per file, because others may be committed concurrently. */
function isRetained(snapshots: SnapshotStore, name: string): boolean {
  return snapshots.committing.has(name) || snapshots.complete.some((stored) => stored.name === name);
}

/** Deletes superseded and damaged snapshots. A failed deletion only costs space, and the next commit retries it. */
async function removeUnretained(snapshots: SnapshotStore): Promise<void> {
  for (const name of await snapshots.files.list()) {
    if (!isSnapshotName(name) || isRetained(snapshots, name)) continue;
    try {
      await snapshots.files.remove(name);
    } catch (error) {
      snapshots.warn(`Could not remove snapshot "${name}": ${messageOf(error)}`);
    }
  }
}
