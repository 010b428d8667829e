import { present } from "../../base/mod.ts";
import type { Entry } from "../core/mod.ts";
import type { LogIdentity, StoredLog } from "../ports.ts";
import {
  CorruptLogError,
  ForeignStoreError,
  StoreLockedError,
} from "./errors.ts";
import {
  type FileLock,
  type FileSystem,
  readStoreFile,
} from "./file_system.ts";
import { trailingZerosStart } from "./format.ts";
import { type LogWriter, resetLog, writeSyncMarkers } from "./log_writer.ts";
import {
  type RecoveredLog,
  recoverSegments,
  type SegmentBytes,
} from "./recovery.ts";
import {
  encodeSegmentHeader,
  logSegmentName,
  SEGMENT_HEADER_BYTES,
  segmentSequence,
} from "./segment.ts";
import {
  createSegmentAllocator,
  type SegmentAllocator,
} from "./segment_allocator.ts";
import { type SnapshotFile, snapshotName } from "./snapshot_file.ts";
import {
  findSnapshots,
  removeTemporarySnapshots,
  type SnapshotStore,
} from "./snapshot_store.ts";

const LOCK_NAME = "lock";

/** The location and settings of a store. */
export interface StoreSettings {
  readonly directory: string;
  readonly files: FileSystem;
  readonly segmentBytes: number;
  readonly warn: (message: string) => void;
}

/** An open store. */
export interface OpenStore {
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

function requireOwner(
  directory: string,
  found: LogIdentity,
  wanted: LogIdentity,
): void {
  const same = found.clusterId === wanted.clusterId &&
    found.nodeId === wanted.nodeId;
  if (same) return;
  throw new ForeignStoreError(
    `Directory "${directory}" belongs to node ${found.nodeId} of cluster ` +
      `"${found.clusterId}", not to node ${wanted.nodeId} of cluster ` +
      `"${wanted.clusterId}": choose another directory`,
  );
}

async function scanStore(
  settings: StoreSettings,
  identity: LogIdentity,
): Promise<StoreScan> {
  const { directory, files, warn } = settings;
  const segments = await readSegments(settings);
  const log = recoverSegments(segments);
  if (log !== null) requireOwner(directory, log.identity, identity);
  const snapshots = await findSnapshots(
    files,
    directory,
    identity.clusterId,
    warn,
  );
  const snapshot = snapshots.kept[0] ?? null;
  const damaged = snapshots.damaged[0];
  if (log === null) {
    if (snapshot === null && damaged === undefined) {
      return { identity, log, segments, snapshots, join: "keep" };
    }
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
    const what = `the log begins after entry ${base.index}, ` +
      "and no snapshot that reaches it is there";
    throw new CorruptLogError(`${settings.directory}/${missing}`, 0, what);
  }
  const termInLog = base.index === index
    ? base.term
    : entries[index - base.index - 1]?.term ?? null;
  if (termInLog === term) return "keep";
  if (log.hardState.commit < index) return "reset";
  const path = `${settings.directory}/${snapshotName(index, term)}`;
  const what = `entry ${index} was committed with term ${termInLog} in the log`;
  throw new CorruptLogError(path, 0, what);
}

/** Zeroes a torn tail, and rewrites and syncs the records that may be only in the page cache. */
async function repairTail(
  settings: StoreSettings,
  found: StoreScan,
  log: RecoveredLog,
): Promise<LogWriter["file"]> {
  const { tail } = log;
  const name = logSegmentName(tail.sequence);
  const segment = present(
    found.segments.find((each) => each.sequence === tail.sequence),
    "last segment",
  );
  if (tail.cut !== null) {
    settings.warn(
      `File "${segment.name}" ends in a torn write at byte ${tail.end}: ${tail.cut}; ` +
        `${
          tail.usedEnd - tail.end
        } bytes after the last valid record are truncated`,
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
async function removeLeftovers(
  settings: StoreSettings,
  found: StoreScan,
  allocator: SegmentAllocator,
): Promise<void> {
  const next = (found.log?.tail.sequence ?? 0) + 1;
  const unused = found.log?.unused ?? found.segments.map((s) => s.sequence);
  for (const sequence of found.log?.leftover ?? []) {
    await settings.files.remove(logSegmentName(sequence));
  }
  for (const { name, sequence, bytes } of found.segments) {
    if (!unused.includes(sequence)) continue;
    if (sequence === next && trailingZerosStart(bytes, 0) === 0) {
      await allocator.adopt(sequence);
    } else {
      if (trailingZerosStart(bytes, 0) > 0) {
        settings.warn(
          `File "${name}" has an incomplete segment header and is removed`,
        );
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
  const allocator = createSegmentAllocator(settings.files, settings);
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

/**
 * Opens a store: locks the directory and reads all of it before making any change.
 *
 * @param settings The store's location and settings.
 * @param identity The expected owner.
 * @returns The store and its content.
 */
export async function openStore(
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
