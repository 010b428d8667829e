import { crc32 } from "node:zlib";
import { invariant, messageOf } from "../../base/mod.ts";
import type { Index, SnapshotMeta } from "../core/mod.ts";
import type { SnapshotWriter } from "../ports.ts";
import {
  CorruptLogError,
  ForeignStoreError,
  SnapshotGoneError,
} from "./errors.ts";
import type { FileSystem, StoreFile } from "./file_system.ts";
import {
  checkSnapshotFile,
  encodeSnapshotFileHeader,
  encodeSnapshotTrailer,
  isSnapshotName,
  readSnapshotContent,
  SNAPSHOT_BLOCK_BYTES,
  type SnapshotFile,
  snapshotName,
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
 * @param files The directory.
 * @param directory The path for error messages.
 * @param clusterId The expected cluster id.
 * @param warn Called for each damaged snapshot.
 * @returns The snapshot store.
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
      kept.push(await checkNamed(files, directory, name));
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
  return {
    directory,
    files,
    clusterId,
    warn,
    kept,
    damaged,
    arriving: new Set(),
    nextTemporary: 1,
  };
}

async function checkNamed(
  files: FileSystem,
  directory: string,
  name: string,
): Promise<SnapshotFile> {
  const file = await files.open(name);
  try {
    return await checkSnapshotFile(file, name, `${directory}/${name}`);
  } finally {
    file.close();
  }
}

/**
 * Deletes the temporary files of interrupted snapshot writes.
 *
 * @param files The directory.
 */
export async function removeTemporarySnapshots(
  files: FileSystem,
): Promise<void> {
  for (const name of await files.list()) {
    if (name.endsWith(TEMPORARY_SUFFIX)) await files.remove(name);
  }
}

/**
 * Reads a part of a snapshot.
 *
 * @param snapshots The snapshots.
 * @param index The snapshot's index.
 * @param offset Where to begin.
 * @param maxBytes How much to read.
 * @returns The bytes; empty at the end.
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
  const path = `${snapshots.directory}/${snapshot.name}`;
  const file = await snapshots.files.open(snapshot.name);
  try {
    return await readSnapshotContent(file, snapshot, path, offset, maxBytes);
  } finally {
    file.close();
  }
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
 * @param snapshots The snapshot store.
 * @param meta The snapshot's metadata.
 * @returns Its writer.
 * @throws {DiskFullError} When there is no space; so do the writer's functions.
 */
export async function createSnapshotWriter(
  snapshots: SnapshotStore,
  meta: Omit<SnapshotMeta, "sizeBytes">,
): Promise<SnapshotWriter> {
  const temporary = `${snapshots.nextTemporary++}${TEMPORARY_SUFFIX}`;
  const { index, term, configuration, configurationIndex } = meta;
  const head = encodeSnapshotFileHeader({
    clusterId: snapshots.clusterId,
    index,
    term,
    configuration,
    configurationIndex,
  });
  const file = await snapshots.files.create(temporary);
  const writing: SnapshotWriteState = {
    snapshots,
    meta: { index, term, configuration, configurationIndex },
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

async function orAbort<T>(
  writing: SnapshotWriteState,
  work: Promise<T>,
): Promise<T> {
  try {
    return await work;
  } catch (error) {
    // If the file cannot be deleted now, the next start deletes it.
    await abortSnapshot(writing).catch(() => {});
    throw error;
  }
}

async function abortSnapshot(writing: SnapshotWriteState): Promise<void> {
  if (!writing.open) return;
  writing.open = false;
  writing.file.close();
  await writing.snapshots.files.remove(writing.temporary);
}

async function writeContent(
  writing: SnapshotWriteState,
  data: Uint8Array,
): Promise<void> {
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

async function commitSnapshot(
  writing: SnapshotWriteState,
): Promise<SnapshotMeta> {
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
  return snapshots.arriving.has(name) ||
    snapshots.kept.some((each) => each.name === name);
}

async function removeOlder(snapshots: SnapshotStore): Promise<void> {
  for (const name of await snapshots.files.list()) {
    if (!isSnapshotName(name) || isWanted(snapshots, name)) continue;
    try {
      await snapshots.files.remove(name);
    } catch (error) {
      snapshots.warn(
        `Snapshot "${name}" cannot be removed: ${messageOf(error)}`,
      );
    }
  }
}
