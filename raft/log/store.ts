import { endOf, invariant, listNames, present } from "../../base/mod.ts";
import type { Entry, Index } from "../core/mod.ts";
import type { LogIdentity, RaftLogStore, SnapshotWriter, StoredLog } from "../ports.ts";
import { denoFileSystem, type FileLock, type FileSystem, readStoreFile } from "./file_system.ts";
import { CorruptLogError, ForeignStoreError, StoreLockedError, trailingZerosStart } from "./format.ts";
import {
  appendBatch,
  closeLog,
  compactSegments,
  type LogWriter,
  resetLog,
  SegmentAllocator,
  writeSyncMarkers,
} from "./log_writer.ts";
import {
  encodeSegmentHeader,
  inspectSegmentHeader,
  logSegmentName,
  type RecoveredLog,
  recoverSegments,
  SEGMENT_HEADER_BYTES,
  type SegmentBytes,
  segmentSequence,
} from "./recovery.ts";
import {
  createSnapshotWriter,
  findSnapshots,
  readStoredSnapshot,
  removeTemporarySnapshots,
  type SnapshotFile,
  snapshotName,
  type SnapshotStore,
} from "./snapshot_store.ts";

const DEFAULT_SEGMENT_BYTES = 16 * 1024 * 1024;
const MIN_SEGMENT_BYTES = 8 * 1024;
const LOCK_NAME = "lock";

export interface FileLogStoreOptions {
  /**
   * The size of a segment; a batch that is larger gets a larger one. The disk holds one segment more than the log
   * needs.
   *
   * @default {16777216}
   */
  readonly segmentBytes?: number;
  /**
   * Receives warnings: a truncated torn tail, a damaged snapshot, a failed preallocation.
   *
   * @default {none}
   */
  readonly warn?: (message: string) => void;
  /**
   * The directory's files.
   *
   * @default {the local directory at `path`}
   */
  readonly fileSystem?: FileSystem;
}

/**
 * Makes a store that keeps a node's log, hard state and snapshots in a directory.
 *
 * Errors: `open` throws `CorruptLogError`, `ForeignStoreError`, `NewerFormatError` or `StoreLockedError`. Writes throw
 * `StorageFailedError`, after which the store accepts no more, or `DiskFullError`, after which it remains usable.
 * `readSnapshot` throws `SnapshotGoneError`.
 *
 * @param path The directory; it is made when it does not exist.
 * @param options The segment size, the warning callback and the file system.
 * @returns The store, not yet open.
 *
 * @example Usage
 * ```ts
 * import { createFileLogStore } from "./store.ts";
 *
 * const path = await Deno.makeTempDir();
 * const store = createFileLogStore(path);
 * await store.open({ clusterId: "c", nodeId: 1, incarnation: 7 });
 * const data = new TextEncoder().encode("hello");
 * await store.append({
 *   hardState: { term: 1, votedFor: 1, commit: 0 },
 *   entries: [{ index: 1, term: 1, kind: "command", data }],
 * });
 * await store.close();
 * await Deno.remove(path, { recursive: true });
 * ```
 */
export function createFileLogStore(path: string, options: FileLogStoreOptions = {}): RaftLogStore {
  const segmentBytes = options.segmentBytes ?? DEFAULT_SEGMENT_BYTES;
  if (!(segmentBytes >= MIN_SEGMENT_BYTES)) {
    throw new RangeError(`Segments of ${segmentBytes} bytes are too small: choose ${MIN_SEGMENT_BYTES} or more`);
  }
  const settings: StoreSettings = {
    directory: path,
    files: options.fileSystem ?? denoFileSystem(path),
    segmentBytes,
    warn: options.warn ?? (() => {}),
  };
  let open: OpenStore | null = null;
  const work = new PendingWork();
  const opened = (): OpenStore => present(open, "open store");
  return {
    open: async (identity) => {
      invariant(open === null, "the store is open already");
      const { store, stored } = await openStore(settings, identity);
      open = store;
      return stored;
    },
    append: async (batch) => await work.track(appendBatch(opened().log, batch)),
    compact: async (index, term) => {
      const { log, snapshots } = opened();
      requireSnapshot(snapshots, index);
      await work.track(compactSegments(log, { index, term }));
    },
    reset: async (index, term) => {
      const { log, snapshots } = opened();
      requireSnapshot(snapshots, index);
      await work.track(resetLog(log, { index, term }));
    },
    beginSnapshot: async (meta) => {
      const begun = createSnapshotWriter(opened().snapshots, meta).then((writer) => work.trackWriter(writer));
      return await work.track(begun);
    },
    readSnapshot: async (index, offset, maxBytes) =>
      await work.track(readStoredSnapshot(opened().snapshots, index, offset, maxBytes)),
    close: async () => {
      if (open === null) return;
      const { log, lock } = open;
      open = null;
      try {
        await work.end();
        await closeLog(log);
      } finally {
        lock.release();
      }
    },
  };
}

/** Entries may be discarded only when a durable snapshot covers them. */
function requireSnapshot(snapshots: SnapshotStore, index: Index): void {
  const newest = snapshots.kept[0]?.meta.index ?? 0;
  invariant(index <= newest, `no snapshot reaches ${index}, only ${newest}`);
}

/** The location and settings of a store. */
interface StoreSettings {
  readonly directory: string;
  readonly files: FileSystem;
  readonly segmentBytes: number;
  readonly warn: (message: string) => void;
}

/** An open store. */
interface OpenStore {
  readonly lock: FileLock;
  readonly log: LogWriter;
  readonly snapshots: SnapshotStore;
}

/** The directory's content at startup, before any repair. */
interface StoreScan {
  readonly identity: LogIdentity;
  readonly log: RecoveredLog | null;
  readonly segments: readonly SegmentBytes[];
  readonly snapshots: SnapshotStore;
  readonly join: "keep" | "reset";
}

async function readSegments(settings: StoreSettings): Promise<SegmentBytes[]> {
  const { directory, files } = settings;
  const segments: SegmentBytes[] = [];
  for (const name of (await files.list()).sort()) {
    const sequence = segmentSequence(name);
    if (sequence === null) continue;
    const bytes = await readStoreFile(files, name);
    segments.push({ name: `${directory}/${name}`, sequence, bytes });
  }
  return segments;
}

/**
 * Checks whose log a directory holds, without opening or changing it.
 *
 * @throws {ForeignStoreError} If it is another cluster's or another node's.
 */
export async function refuseForeignStore(directory: string, wanted: Omit<LogIdentity, "incarnation">): Promise<void> {
  // Opening the store says what is wrong with a directory that can't be read.
  const [name] = (await listNames(directory).catch(() => [])).filter((one) => segmentSequence(one) !== null).sort();
  if (name === undefined) return;
  using file = await Deno.open(`${directory}/${name}`);
  const bytes = new Uint8Array(SEGMENT_HEADER_BYTES);
  await file.read(bytes);
  const found = inspectSegmentHeader(bytes, `${directory}/${name}`);
  if (found.state === "header") requireOwner(directory, found.header.identity, wanted);
}

function requireOwner(directory: string, found: LogIdentity, wanted: Omit<LogIdentity, "incarnation">): void {
  const same = found.clusterId === wanted.clusterId && found.nodeId === wanted.nodeId;
  if (same) return;
  throw new ForeignStoreError(
    `Directory "${directory}" belongs to node ${found.nodeId} of cluster ` +
      `"${found.clusterId}", not to node ${wanted.nodeId} of cluster ` +
      `"${wanted.clusterId}": choose another directory`,
  );
}

async function scanStore(settings: StoreSettings, identity: LogIdentity): Promise<StoreScan> {
  const { directory, files, warn } = settings;
  const segments = await readSegments(settings);
  const log = recoverSegments(segments);
  if (log !== null) requireOwner(directory, log.identity, identity);
  const snapshots = await findSnapshots(files, directory, identity.clusterId, warn);
  const snapshot = snapshots.kept[0] ?? null;
  const damaged = snapshots.damaged[0];
  if (log === null) {
    if (snapshot === null && damaged === undefined) return { identity, log, segments, snapshots, join: "keep" };
    const missing = `${directory}/${logSegmentName(1)}`;
    const what = "there are snapshots, but the log is missing";
    throw new CorruptLogError(missing, 0, what);
  }
  const join = reconcileSnapshot(settings, log, snapshot, damaged);
  return { identity: log.identity, log, segments, snapshots, join };
}

/** Decides whether the log matches the newest snapshot, or must be reset after an interrupted installation. */
function reconcileSnapshot(
  settings: StoreSettings,
  log: RecoveredLog,
  snapshot: SnapshotFile | null,
  damaged: CorruptLogError | undefined,
): "keep" | "reset" {
  const { base, entries } = log;
  const { index, term } = snapshot?.meta ?? { index: 0, term: 0 };
  if (base.index > index) {
    if (damaged !== undefined) throw damaged;
    const missing = snapshotName(base.index, base.term);
    const what = `the log begins after entry ${base.index}, and no snapshot that reaches it is there`;
    throw new CorruptLogError(`${settings.directory}/${missing}`, 0, what);
  }
  const termInLog = base.index === index ? base.term : entries[index - base.index - 1]?.term ?? null;
  if (termInLog === term) return "keep";
  if (log.hardState.commit < index) return "reset";
  const path = `${settings.directory}/${snapshotName(index, term)}`;
  const what = `entry ${index} was committed with term ${termInLog} in the log`;
  throw new CorruptLogError(path, 0, what);
}

/** Zeroes a torn tail, and rewrites and syncs the records that may be only in the page cache. */
async function repairTail(settings: StoreSettings, found: StoreScan, log: RecoveredLog): Promise<LogWriter["file"]> {
  const { tail } = log;
  const name = logSegmentName(tail.sequence);
  const segment = present(found.segments.find((each) => each.sequence === tail.sequence), "last segment");
  if (tail.cut !== null) {
    settings.warn(
      `File "${segment.name}" ends in a torn write at byte ${tail.end}: ${tail.cut}; ` +
        `${tail.usedEnd - tail.end} bytes after the last valid record are truncated`,
    );
  }
  const bytes = segment.bytes.slice(tail.durable, tail.usedEnd);
  bytes.fill(0, tail.end - tail.durable);
  const file = await settings.files.open(name);
  try {
    await file.write(tail.durable, bytes);
    await file.syncData();
  } catch (error) {
    file.close();
    throw error;
  }
  return file;
}

/** Keeps a blank segment that can serve as the next one, and deletes other leftover files. */
async function removeLeftovers(settings: StoreSettings, found: StoreScan, allocator: SegmentAllocator): Promise<void> {
  const next = (found.log?.tail.sequence ?? 0) + 1;
  const unused = found.log?.unused ?? found.segments.map((s) => s.sequence);
  for (const sequence of found.log?.leftover ?? []) await settings.files.remove(logSegmentName(sequence));
  for (const { name, sequence, bytes } of found.segments) {
    if (!unused.includes(sequence)) continue;
    if (sequence === next && trailingZerosStart(bytes, 0) === 0) {
      await allocator.adopt(sequence);
    } else {
      if (trailingZerosStart(bytes, 0) > 0) {
        settings.warn(`File "${name}" has an incomplete segment header and is removed`);
      }
      await settings.files.remove(logSegmentName(sequence));
    }
  }
  await removeTemporarySnapshots(settings.files);
}

async function resumeLog(
  settings: StoreSettings,
  allocator: SegmentAllocator,
  found: StoreScan,
  recovered: RecoveredLog,
): Promise<LogWriter> {
  const file = await repairTail(settings, found, recovered);
  const { tail, segments, entries, base } = recovered;
  const last = entries.at(-1) ?? base;
  const log: LogWriter = {
    ...settings,
    allocator,
    identity: recovered.identity,
    failure: null,
    hardState: recovered.hardState,
    base,
    last: { index: last.index, term: last.term },
    older: segments.slice(0, -1),
    sequence: tail.sequence,
    file,
    sizeBytes: await file.size(),
    maxIndex: segments.at(-1)?.maxIndex ?? 0,
    end: tail.end,
    durable: tail.end,
    sealed: tail.sealed,
  };
  try {
    const meta = found.snapshots.kept[0]?.meta;
    if (found.join === "reset" && meta !== undefined) {
      settings.warn(
        `The log in "${settings.directory}" does not reach the snapshot at index ${meta.index}: ` +
          "its installation was interrupted and is finished now",
      );
      await resetLog(log, { index: meta.index, term: meta.term });
    }
    await writeSyncMarkers(log);
  } catch (error) {
    file.close();
    throw error;
  }
  return log;
}

async function beginLog(
  settings: StoreSettings,
  allocator: SegmentAllocator,
  identity: LogIdentity,
): Promise<LogWriter> {
  const start = { index: 0, term: 0 };
  const header = encodeSegmentHeader({
    identity,
    sequence: 1,
    previousEnd: 0,
    hardState: { term: 0, votedFor: 0, commit: 0 },
    base: start,
    last: start,
  });
  const first = await allocator.take(1, settings.segmentBytes);
  try {
    await first.file.write(0, header);
    await first.file.syncData();
  } catch (error) {
    first.file.close();
    throw error;
  }
  return {
    ...settings,
    allocator,
    identity,
    failure: null,
    hardState: { term: 0, votedFor: 0, commit: 0 },
    base: start,
    last: start,
    older: [],
    sequence: 1,
    file: first.file,
    sizeBytes: first.sizeBytes,
    maxIndex: 0,
    end: SEGMENT_HEADER_BYTES,
    durable: SEGMENT_HEADER_BYTES,
    sealed: true,
  };
}

/** Copies the entries' data if it is at most half of the segments: a view keeps its whole segment in memory. */
function detach(found: StoreScan, entries: Entry[]): Entry[] {
  let held = 0;
  for (const segment of found.segments) held += segment.bytes.length;
  let needed = 0;
  for (const entry of entries) needed += entry.data.length;
  if (needed * 2 > held) return entries;
  return entries.map((entry) => ({ ...entry, data: entry.data.slice() }));
}

async function openLocked(
  settings: StoreSettings,
  identity: LogIdentity,
  lock: FileLock,
): Promise<{ store: OpenStore; stored: StoredLog }> {
  const found = await scanStore(settings, identity);
  const allocator = new SegmentAllocator(settings.files, settings.segmentBytes, settings.warn);
  try {
    await removeLeftovers(settings, found, allocator);
    const log = found.log === null
      ? await beginLog(settings, allocator, identity)
      : await resumeLog(settings, allocator, found, found.log);
    allocator.prepare(log.sequence + 1);
    const entries = found.join === "keep" ? found.log?.entries ?? [] : [];
    const stored: StoredLog = {
      identity: found.identity,
      hardState: log.hardState,
      snapshot: found.snapshots.kept[0]?.meta ?? null,
      baseIndex: log.base.index,
      baseTerm: log.base.term,
      entries: detach(found, entries),
    };
    return { store: { lock, log, snapshots: found.snapshots }, stored };
  } catch (error) {
    await allocator.close();
    throw error;
  }
}

/** Opens a store: locks the directory and reads all of it before making any change. */
async function openStore(
  settings: StoreSettings,
  identity: LogIdentity,
): Promise<{ store: OpenStore; stored: StoredLog }> {
  await settings.files.prepare();
  const lock = await settings.files.lock(LOCK_NAME);
  if (lock === null) throw new StoreLockedError(settings.directory);
  try {
    return await openLocked(settings, identity, lock);
  } catch (error) {
    lock.release();
    throw error;
  }
}

/**
 * The reads and writes in progress. The store closes only when all have ended: otherwise its sync markers could
 * overwrite a record, or a snapshot could be renamed into place under the directory's next owner.
 */
class PendingWork {
  readonly #running = new Set<Promise<unknown>>();
  /** The writers that are neither committed nor aborted. */
  readonly #writers = new Set<SnapshotWriter>();

  async track<T>(promise: Promise<T>): Promise<T> {
    this.#running.add(promise);
    try {
      return await promise;
    } finally {
      this.#running.delete(promise);
    }
  }

  trackWriter(writer: SnapshotWriter): SnapshotWriter {
    this.#writers.add(writer);
    const end = <T>(promise: Promise<T>): Promise<T> => this.track(promise).finally(() => this.#writers.delete(writer));
    return {
      write: (data) => this.track(writer.write(data)),
      commit: () => end(writer.commit()),
      abort: () => end(writer.abort()),
    };
  }

  /** Waits for the operations in flight, and aborts the remaining writers. */
  async end(): Promise<void> {
    while (this.#running.size > 0) await Promise.all(this.#running.values().map(endOf));
    const left = [...this.#writers];
    this.#writers.clear();
    await Promise.all(left.map((writer) => writer.abort()));
  }
}
