/**
 * Appends records to the log's active segment, rolls over to the next, and deletes compacted ones.
 *
 * Records are never overwritten. Truncation is a later batch that repeats an index, and compaction is a record of its
 * own. `recovery.ts` relies on this to distinguish a torn write from corruption.
 *
 * @module
 */
import { invariant, messageOf } from "../../base/mod.ts";
import type { HardState, Index } from "../core/mod.ts";
import { DiskFullError } from "../errors.ts";
import type { LogBatch, LogIdentity } from "../ports.ts";
import type { FileSystem, StoreFile } from "./file_system.ts";
import { SECTOR_BYTES } from "./format.ts";
import { StorageFailedError } from "./errors.ts";
import {
  BASE_RECORD_BYTES,
  batchBytes,
  encodeBase,
  encodeBatch,
  type LogPosition,
  MAX_RECORD_BYTES,
  type RecordPosition,
} from "./record.ts";
import { encodeSegmentHeader, logSegmentName, SEGMENT_HEADER_BYTES } from "./segment_header.ts";
import type { RecoveredSegment } from "./recovery.ts";
import type { SegmentAllocator } from "./segment_allocator.ts";

/** Space reserved at a segment's end for records without entries, so that a full disk can still be compacted. */
const RESERVED_BYTES = 4096;

/** The write state of an open log. Operations on it must not overlap: await each before starting the next. */
export interface LogWriter {
  readonly directory: string;
  readonly files: FileSystem;
  readonly allocator: SegmentAllocator;
  readonly identity: LogIdentity;
  readonly segmentBytes: number;
  readonly warn: (message: string) => void;
  hardState: HardState;
  /** The position just before the first entry that has not been compacted. */
  base: LogPosition;
  /** The last entry, or `base` if there is none. */
  last: LogPosition;
  /** The segments before the active one, oldest first. */
  older: RecoveredSegment[];
  /** The number, file and size of the active segment. */
  sequence: number;
  file: StoreFile;
  sizeBytes: number;
  /** The highest index of any entry in the active segment. */
  maxIndex: Index;
  /** The offset of the next record. */
  end: number;
  /** The offset up to which the active segment is durable. */
  durable: number;
  /** Whether losing the last record would be harmless. If not, {@linkcode writeSyncMarkers} has work to do. */
  isTailExpendable: boolean;
  /** The failure that made the store unusable. */
  failure: StorageFailedError | null;
}

/** Awaits I/O and makes a failure permanent: the kernel may have marked unwritten pages as clean. */
async function latchFailure<T>(log: LogWriter, work: Promise<T>): Promise<T> {
  try {
    return await work;
  } catch (error) {
    log.failure ??= new StorageFailedError(log.directory, error);
    throw log.failure;
  }
}

function requireUsable(log: LogWriter): void {
  if (log.failure !== null) throw log.failure;
}

function nextRecordPosition(log: LogWriter): RecordPosition {
  return { sequence: log.sequence, offset: log.end, durable: log.durable };
}

/**
 * Appends a batch; resolves once it is durable. A batch that only moves the commit index is written without a sync.
 *
 * @throws {DiskFullError} When there is no space for it; nothing was written.
 * @throws {StorageFailedError} When a write or sync failed, now or before.
 * @throws {RangeError} When it is too large; nothing was written.
 */
export async function appendBatch(log: LogWriter, batch: LogBatch): Promise<void> {
  requireUsable(log);
  assertValidBatch(log, batch);
  const { entries } = batch;
  const size = batchBytes(batch);
  if (size > MAX_RECORD_BYTES) {
    throw new RangeError(`Batch of ${size} bytes exceeds the limit of ${MAX_RECORD_BYTES} bytes. Split the batch`);
  }

  // Only records without entries, such as a vote, may use the reserve.
  const reservedBytes = entries.length === 0 ? 0 : RESERVED_BYTES;
  await ensureSpace(log, size, reservedBytes);
  await writeRecord(log, encodeBatch(batch, nextRecordPosition(log)));
  // A commit index that is lost in a crash is learned again from the leader.
  const skipsSync = isCommitOnly(log, batch);
  if (!skipsSync) await syncLog(log);

  log.isTailExpendable = skipsSync;
  log.hardState = batch.hardState ?? log.hardState;
  const last = entries.at(-1);
  if (last !== undefined) {
    log.last = { index: last.index, term: last.term };
    log.maxIndex = Math.max(log.maxIndex, last.index);
  }
  log.allocator.prepare(log.sequence + 1);
}

/** Whether a batch changes at most the commit index. Call it before `log.hardState` is updated. */
function isCommitOnly(log: LogWriter, batch: LogBatch): boolean {
  if (batch.entries.length > 0) return false;
  const { hardState } = batch;
  if (hardState === null) return true;
  return hardState.term === log.hardState.term && hardState.votedFor === log.hardState.votedFor;
}

/** Asserts that a batch leaves no gap, keeps the vote consistent, and commits nothing beyond the log. */
function assertValidBatch(log: LogWriter, batch: LogBatch): void {
  const first = batch.entries[0];
  const end = batch.entries.at(-1)?.index ?? log.last.index;
  const commit = batch.hardState?.commit ?? log.hardState.commit;
  if (first !== undefined) {
    const { base, last } = log;
    invariant(
      first.index > base.index && first.index <= last.index + 1,
      `entry ${first.index} does not fit a log from ${base.index} to ${last.index}`,
    );
  }
  assertValidVote(log.hardState, batch.hardState ?? log.hardState);
  invariant(commit <= end, `commit ${commit} exceeds the last entry ${end}`);
}

/** Asserts that the term does not decrease, and that a vote does not change within its term. */
function assertValidVote(before: HardState, after: HardState): void {
  const keepsVote = after.votedFor === before.votedFor || before.votedFor === 0;
  invariant(
    after.term > before.term || (after.term === before.term && keepsVote),
    `vote for ${after.votedFor} in term ${after.term} follows a vote for ` +
      `${before.votedFor} in term ${before.term}`,
  );
}

/** Discards the entries up to a position, and deletes the segments that hold no later ones. */
export async function compactSegments(log: LogWriter, base: LogPosition): Promise<void> {
  requireUsable(log);
  if (base.index <= log.base.index) return;
  invariant(base.index <= log.last.index, `compaction to ${base.index} exceeds the last entry ${log.last.index}`);
  // The record must be durable first. Otherwise recovery would take the deleted segments for lost ones.
  await moveBase(log, "compact", base);
  while (log.older[0] !== undefined && log.older[0].maxIndex <= base.index) {
    if (!await removeOldest(log)) return;
  }
}

/** Drops every entry, and continues the log after a position. */
export async function resetLog(log: LogWriter, base: LogPosition): Promise<void> {
  requireUsable(log);
  const { commit } = log.hardState;
  invariant(base.index >= commit, `reset to ${base.index} before ${commit}`);
  await moveBase(log, "reset", base);
  log.last = base;
  // All entries before the reset record are obsolete, whatever their index.
  log.older = log.older.map((segment) => ({ ...segment, maxIndex: 0 }));
  log.maxIndex = 0;
  while (log.older.length > 0) {
    if (!await removeOldest(log)) return;
  }
}

/** Durably records a new base. A snapshot covers the entries up to it, so they also count as committed. */
async function moveBase(log: LogWriter, kind: "compact" | "reset", base: LogPosition): Promise<void> {
  await ensureSpace(log, BASE_RECORD_BYTES, 0);
  await writeRecord(log, encodeBase(kind, base, nextRecordPosition(log)));
  await syncLog(log);
  log.isTailExpendable = false;
  log.base = base;
  const commit = Math.max(log.hardState.commit, base.index);
  log.hardState = { ...log.hardState, commit };
}

/** Deletes the oldest segment, and returns whether it did. A failure only costs space until a later retry. */
async function removeOldest(log: LogWriter): Promise<boolean> {
  const oldest = log.older[0];
  if (oldest === undefined) return false;
  try {
    await log.files.remove(logSegmentName(oldest.sequence));
  } catch (error) {
    log.warn(`Could not remove Raft log segment ${oldest.sequence} in "${log.directory}": ` + messageOf(error));
    return false;
  }
  log.older.shift();
  return true;
}

async function writeRecord(log: LogWriter, bytes: Uint8Array): Promise<void> {
  await latchFailure(log, log.file.write(log.end, bytes));
  log.end += bytes.length;
}

async function syncLog(log: LogWriter): Promise<void> {
  await latchFailure(log, log.file.syncData());
  log.durable = log.end;
}

/** Rolls over to a new segment unless the record and the reserve fit into the active one. */
async function ensureSpace(log: LogWriter, recordBytes: number, reservedBytes: number): Promise<void> {
  if (log.end + recordBytes + reservedBytes <= log.sizeBytes) return;
  // The next segment's header states that this one is durable up to its end.
  if (log.durable < log.end) await syncLog(log);
  const needed = SEGMENT_HEADER_BYTES + recordBytes + RESERVED_BYTES;
  const next = await takeSegment(log, Math.max(log.segmentBytes, needed));
  const header = encodeSegmentHeader({
    identity: log.identity,
    sequence: next.sequence,
    previousEnd: log.end,
    hardState: log.hardState,
    base: log.base,
    last: log.last,
  });

  log.file.close();
  log.older.push({ sequence: log.sequence, maxIndex: log.maxIndex });
  log.sequence = next.sequence;
  log.file = next.file;
  log.sizeBytes = next.sizeBytes;
  log.maxIndex = 0;
  log.end = 0;
  log.durable = 0;
  // The header needs no sync of its own. It becomes durable with the segment's first synced record.
  await writeRecord(log, header);
}

async function takeSegment(log: LogWriter, sizeBytes: number): ReturnType<SegmentAllocator["take"]> {
  try {
    return await log.allocator.take(log.sequence + 1, sizeBytes);
  } catch (error) {
    // Nothing has been written yet, so the log remains usable on a full disk.
    if (error instanceof DiskFullError) throw error;
    return await latchFailure(log, Promise.reject(error));
  }
}

/**
 * Writes empty records as evidence that the preceding ones were durable. The last starts in a new sector, so that the
 * loss of one sector cannot remove both a record and its evidence.
 */
export async function writeSyncMarkers(log: LogWriter): Promise<void> {
  if (log.isTailExpendable || log.failure !== null) return;
  const batch = { hardState: log.hardState, entries: [] };
  const nextSector = Math.ceil(log.end / SECTOR_BYTES) * SECTOR_BYTES;
  let markerOffset = 0;
  while (markerOffset < nextSector) {
    // Markers only improve the detection of corruption, so a full segment can do without them.
    if (log.end + batchBytes(batch) > log.sizeBytes) return;
    markerOffset = log.end;
    await writeRecord(log, encodeBatch(batch, nextRecordPosition(log)));
  }
  log.isTailExpendable = true;
}

/** Writes the sync markers and closes the log's files. */
export async function closeLog(log: LogWriter): Promise<void> {
  try {
    await writeSyncMarkers(log);
    if (log.failure === null && log.durable < log.end) await syncLog(log);
  } finally {
    log.file.close();
    await log.allocator.close();
  }
}
