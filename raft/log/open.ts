/**
 * Opens a store's directory: locks it, validates it with `scan.ts`, removes the traces of a crash, and resumes the log.
 * Start with {@linkcode openStore}.
 *
 * @module
 */
import { present } from "../../base/mod.ts";
import type { Entry } from "../core/mod.ts";
import type { LogIdentity, StoredLog } from "../ports.ts";
import { StoreLockedError } from "./errors.ts";
import type { FileLock, StoreFile } from "./file_system.ts";
import { trailingZerosStart } from "./format.ts";
import { type LogWriter, resetLog, writeSyncMarkers } from "./log_writer.ts";
import type { RecoveredLog } from "./recovery.ts";
import { scanStore, type StoreScan, type StoreSettings } from "./scan.ts";
import { SegmentAllocator } from "./segment_allocator.ts";
import { encodeSegmentHeader, logSegmentName, SEGMENT_HEADER_BYTES } from "./segment_header.ts";
import { removeTemporarySnapshots, type SnapshotStore } from "./snapshot_store.ts";

const LOCK_NAME = "lock";

/** An open store. */
export interface OpenStore {
  readonly lock: FileLock;
  readonly log: LogWriter;
  readonly snapshots: SnapshotStore;
}

/**
 * Makes the end of the last segment safe to append to, and returns its open file.
 *
 * ```text
 * | known to be synced | valid records: rewritten | torn write: zeroed | zeros |
 * 0                 durable                      end                usedEnd
 * ```
 *
 * The valid records may exist only in the page cache. A sync alone would not do: after a failed sync, the kernel may
 * have marked their pages as clean.
 */
async function repairTail(settings: StoreSettings, scan: StoreScan, log: RecoveredLog): Promise<StoreFile> {
  const { tail } = log;
  const name = logSegmentName(tail.sequence);
  const segment = present(scan.segments.find(({ sequence }) => sequence === tail.sequence), "last segment");
  if (tail.tornReason !== null) {
    settings.warn(
      `File "${segment.name}" ends in a torn write at byte ${tail.end}: ${tail.tornReason}; ` +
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
async function removeLeftovers(settings: StoreSettings, scan: StoreScan, allocator: SegmentAllocator): Promise<void> {
  const { log } = scan;
  // A new store has no log yet, but an interrupted first start may have preallocated a segment.
  const nextSequence = log === null ? 1 : log.tail.sequence + 1;
  const unused = log === null ? scan.segments.map(({ sequence }) => sequence) : log.unused;
  if (log !== null) {
    // Finish an interrupted compaction.
    for (const sequence of log.leftover) await settings.files.remove(logSegmentName(sequence));
  }
  for (const { name, sequence, bytes } of scan.segments) {
    if (!unused.includes(sequence)) continue;
    const isBlank = trailingZerosStart(bytes, 0) === 0;
    if (isBlank && sequence === nextSequence) {
      await allocator.adopt(sequence);
      continue;
    }
    if (!isBlank) settings.warn(`Removing file "${name}", which has an incomplete segment header`);
    await settings.files.remove(logSegmentName(sequence));
  }
  await removeTemporarySnapshots(settings.files);
}

/** Returns a writer that continues a recovered log. */
async function resumeLog(
  settings: StoreSettings,
  allocator: SegmentAllocator,
  scan: StoreScan,
  recovered: RecoveredLog,
): Promise<LogWriter> {
  const file = await repairTail(settings, scan, recovered);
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
    maxIndex: present(segments.at(-1), "last segment").maxIndex,
    end: tail.end,
    durable: tail.end,
    isTailExpendable: tail.isTailExpendable,
  };
  try {
    const meta = scan.snapshots.complete[0]?.meta;
    if (scan.logAction === "reset" && meta !== undefined) {
      settings.warn(
        `Completing the interrupted installation of the snapshot at index ${meta.index} in "${settings.directory}"`,
      );
      await resetLog(log, { index: meta.index, term: meta.term });
    }
    // Record that the tail is durable now, so that later damage to it is not mistaken for a torn write.
    await writeSyncMarkers(log);
  } catch (error) {
    // The reset may have rolled over to a new segment, and closed `file` already.
    log.file.close();
    throw error;
  }
  return log;
}

/** Creates the first segment of a new store, and returns its writer. */
async function beginLog(
  settings: StoreSettings,
  allocator: SegmentAllocator,
  identity: LogIdentity,
): Promise<LogWriter> {
  const hardState = { term: 0, votedFor: 0, commit: 0 };
  const start = { index: 0, term: 0 };
  const header = encodeSegmentHeader({
    identity,
    sequence: 1,
    previousEnd: 0,
    hardState,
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
    hardState,
    base: start,
    last: start,
    older: [],
    sequence: 1,
    file: first.file,
    sizeBytes: first.sizeBytes,
    maxIndex: 0,
    end: SEGMENT_HEADER_BYTES,
    durable: SEGMENT_HEADER_BYTES,
    isTailExpendable: true,
  };
}

/** Copies the entries' data if it is at most half of the segments: a view keeps its whole segment in memory. */
function detachFromSegments(scan: StoreScan, entries: Entry[]): Entry[] {
  let segmentBytes = 0;
  for (const segment of scan.segments) segmentBytes += segment.bytes.length;
  let entryBytes = 0;
  for (const entry of entries) entryBytes += entry.data.length;
  if (entryBytes * 2 > segmentBytes) return entries;
  return entries.map((entry) => ({ ...entry, data: entry.data.slice() }));
}

/** Validates and repairs a locked directory. On failure, the caller must release the lock. */
async function openLocked(
  settings: StoreSettings,
  identity: LogIdentity,
  lock: FileLock,
): Promise<{ store: OpenStore; stored: StoredLog }> {
  const scan = await scanStore(settings, identity);
  const allocator = new SegmentAllocator(settings.files, settings.segmentBytes, settings.warn);
  try {
    await removeLeftovers(settings, scan, allocator);
    const log = scan.log === null
      ? await beginLog(settings, allocator, identity)
      : await resumeLog(settings, allocator, scan, scan.log);
    allocator.prepare(log.sequence + 1);
    // After a reset to the snapshot, the recovered entries are obsolete.
    const entries = scan.log !== null && scan.logAction === "keep" ? scan.log.entries : [];
    const stored: StoredLog = {
      identity: scan.identity,
      hardState: log.hardState,
      snapshot: scan.snapshots.complete[0]?.meta ?? null,
      baseIndex: log.base.index,
      baseTerm: log.base.term,
      entries: detachFromSegments(scan, entries),
    };
    return { store: { lock, log, snapshots: scan.snapshots }, stored };
  } catch (error) {
    await allocator.close();
    throw error;
  }
}

/** Opens a store: locks the directory and reads all of it before making any change. */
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
