/**
 * Rebuilds the log by replaying its segments at startup. A torn write at the end is truncated, since it was never
 * acknowledged. Corruption must fail instead: truncating there could lose an acknowledged entry or vote.
 *
 * What a crash may leave. Segments are zeros until a record is written, and bytes are written once (a truncated tail is
 * zeroed again). So an unacknowledged write may show as any mix of its whole sectors and zeros, or as its first bytes
 * followed by zeros. Anything else is corruption, and startup fails with file and offset. An invalid record is corrupt,
 * not torn, if
 *
 * - a later record states that it was already durable (each record carries the offset up to which the segment was
 *   synced; a commit index written without a sync does not advance that offset);
 * - a later segment exists, whose header states where this one ends; or
 * - no torn write looks like it: the first and last bytes of header and body are present, and it has no more zero
 *   sectors than its header counts. So a flipped bit is distinguished from a torn write even in the last record.
 *
 * What cannot be detected: whole sectors or the end of the last acknowledged record became zeros, and nothing was
 * written after it. That takes a disk that lost synced data, or an overwrite with zeros. A clean stop and every start
 * close this gap with a sync marker in a new sector; between them only the last batch is exposed. The loss of the last
 * segment's whole file cannot be detected either.
 *
 * @module
 */
import { dataViewOf, invariant, present } from "../../base/mod.ts";
import type { Entry, HardState, Index } from "../core/mod.ts";
import type { LogIdentity } from "../ports.ts";
import { CorruptLogError } from "./errors.ts";
import { trailingZerosStart } from "./format.ts";
import {
  decodeBase,
  decodeBatch,
  inspectRecord,
  type LogPosition,
  readRecordHeader,
  RECORD_ALIGNMENT,
  type RecordInspection,
  type RecordKind,
} from "./record.ts";
import {
  inspectSegmentHeader,
  logSegmentName,
  SEGMENT_HEADER_BYTES,
  type SegmentHeader,
  type SegmentHeaderInspection,
} from "./segment_header.ts";

/** A segment's file, as read. */
export interface SegmentBytes {
  /** The path for error messages. */
  readonly name: string;
  readonly sequence: number;
  readonly bytes: Uint8Array;
}

/** A recovered segment. */
export interface RecoveredSegment {
  readonly sequence: number;
  /** The highest index of any entry in it, overwritten ones too; 0 without entries. */
  readonly maxIndex: Index;
}

/** Where the last segment's records end. */
interface RecoveredTail {
  readonly sequence: number;
  /** The offset of the next record. */
  readonly end: number;
  /** The offset up to which the records prove that the segment was synced. */
  readonly durable: number;
  /** The end of the non-zero bytes. Those beyond `end` are from a torn write. */
  readonly usedEnd: number;
  /** Why the tail was truncated, or null. */
  readonly tornReason: string | null;
  /** Whether the last record can be lost without harm. */
  readonly isTailExpendable: boolean;
}

/** The log recovered from the segments. */
export interface RecoveredLog {
  readonly identity: LogIdentity;
  readonly hardState: HardState;
  /** The position just before the first entry that has not been compacted. */
  readonly base: LogPosition;
  /** The entries after the base; their data are views into the segments. */
  readonly entries: Entry[];
  readonly segments: readonly RecoveredSegment[];
  readonly tail: RecoveredTail;
  /** Numbers of segments that no record was written to yet. */
  readonly unused: readonly number[];
  /** Numbers of segments that an interrupted compaction left over. */
  readonly leftover: readonly number[];
}

interface SegmentWithHeader {
  readonly segment: SegmentBytes;
  readonly header: SegmentHeader;
}

/** The state of the log during replay. */
interface Replay {
  hardState: HardState;
  base: LogPosition;
  entries: Entry[];
  last: LogPosition;
  /** Whether the first segment starts mid-log, and no compaction or reset accounts for the earlier entries yet. */
  lacksEarlierEntries: boolean;
  /** The highest index of any entry in the current segment. */
  maxIndex: Index;
  /** The segments replayed so far. */
  segments: RecoveredSegment[];
  /** Whether the last record can be lost without harm. */
  isTailExpendable: boolean;
  /** The offset up to which the last record says that the current segment was synced. */
  durable: number;
}

/**
 * Recovers a log from its segments without modifying them. The caller must zero a torn tail before it appends.
 *
 * @param segments The segments in ascending order, unused ones included.
 * @returns The log, or null if no segment has a header yet.
 * @throws {CorruptLogError} If data is damaged or missing in a way that no crash explains.
 * @throws {NewerFormatError} When a newer version wrote a segment.
 */
export function recoverSegments(segments: readonly SegmentBytes[]): RecoveredLog | null {
  // The active segment is the last one with a valid header. Any after it must be merely preallocated.
  const heads = segments.map((segment) => inspectSegmentHeader(segment.bytes, segment.name));
  const active = heads.findLastIndex((head) => head.state === "header");
  for (let i = active + 1; i < segments.length; i++) {
    requireUnused(segmentAt(segments, i), present(heads[i], "head"));
  }
  if (active < 0) {
    requireFresh(segments);
    return null;
  }

  const run = contiguousRun(segments, heads, active);
  const first = present(run[0], "first segment");
  const replay = beginReplay(first.header);
  const tail = replaySegments(run, replay);
  requireComplete(replay, first, tail);
  // Any segments before the run are cut off by a gap. The log is complete without them, so they were compacted.
  const runStart = active + 1 - run.length;
  return {
    identity: first.header.identity,
    hardState: replay.hardState,
    base: replay.base,
    entries: replay.entries,
    segments: replay.segments,
    tail,
    unused: segments.slice(active + 1).map((segment) => segment.sequence),
    leftover: segments.slice(0, runStart).map((segment) => segment.sequence),
  };
}

/**
 * Returns the state at the start of the oldest segment. The entries up to `header.last` were in deleted segments, so
 * the replay starts after them. If they were still part of the log then, a later record must discard them.
 */
function beginReplay(header: SegmentHeader): Replay {
  return {
    hardState: header.hardState,
    base: header.last,
    entries: [],
    last: header.last,
    lacksEarlierEntries: header.base.index < header.last.index,
    maxIndex: 0,
    segments: [],
    isTailExpendable: true,
    durable: 0,
  };
}

/** Replays consecutive segments into `replay`, and returns where the last one ends. */
function replaySegments(run: readonly SegmentWithHeader[], replay: Replay): RecoveredTail {
  const first = present(run[0], "first segment");
  let tail: RecoveredTail | null = null;
  for (const [i, { segment, header }] of run.entries()) {
    requireSameStore(first.header, header, segment);
    replay.maxIndex = 0;
    const next = run[i + 1];
    if (next === undefined) tail = replayLastSegment(segment, replay);
    else replayClosedSegment(segment, next.header.previousEnd, replay);
    replay.segments.push({ sequence: segment.sequence, maxIndex: replay.maxIndex });
  }
  return present(tail, "tail");
}

function segmentAt(segments: readonly SegmentBytes[], i: number): SegmentBytes {
  return present(segments[i], `segment ${i}`);
}

/** Names another segment of the same directory. */
function siblingPath(segment: SegmentBytes, sequence: number): string {
  const prefix = segment.name.slice(0, -logSegmentName(segment.sequence).length);
  return prefix + logSegmentName(sequence);
}

/** Throws unless a crash explains why the segment has no valid header. */
function requireUnused(segment: SegmentBytes, head: SegmentHeaderInspection): void {
  const wasHeaderSynced = findSyncEvidence(segment, { searchFrom: 0, invalidAt: 0 }) !== null;
  if (head.state !== "damaged" && !wasHeaderSynced) return;
  throw new CorruptLogError(segment.name, 0, "invalid segment header");
}

/** Throws unless a store without any valid header is new, which it is if its numbering starts at 1. */
function requireFresh(segments: readonly SegmentBytes[]): void {
  const first = segments[0];
  if (first === undefined || first.sequence === 1) return;
  const missing = siblingPath(first, first.sequence - 1);
  throw new CorruptLogError(missing, 0, "this segment of the log is missing");
}

/** Collects the consecutively numbered segments that end with the active one. */
function contiguousRun(
  segments: readonly SegmentBytes[],
  heads: readonly SegmentHeaderInspection[],
  active: number,
): SegmentWithHeader[] {
  const run: SegmentWithHeader[] = [];
  for (let i = active; i >= 0; i--) {
    const segment = segmentAt(segments, i);
    const next = run[0];
    if (next !== undefined && segment.sequence + 1 !== next.segment.sequence) break;
    const head = present(heads[i], "head");
    if (head.state !== "header") throw new CorruptLogError(segment.name, 0, "invalid segment header");
    if (head.header.sequence !== segment.sequence) {
      const what = `the file name does not match segment number ${head.header.sequence} in the header`;
      throw new CorruptLogError(segment.name, 0, what);
    }
    run.unshift({ segment, header: head.header });
  }
  return run;
}

function requireSameStore(first: SegmentHeader, header: SegmentHeader, segment: SegmentBytes): void {
  const a = first.identity;
  const b = header.identity;
  const same = a.clusterId === b.clusterId && a.nodeId === b.nodeId && a.incarnation === b.incarnation;
  if (same) return;
  throw new CorruptLogError(segment.name, 0, "the segment belongs to another store");
}

/** Throws if entries are missing at the start of the log, or committed ones at its end. */
function requireComplete(replay: Replay, first: SegmentWithHeader, tail: RecoveredTail): void {
  if (replay.lacksEarlierEntries) {
    const missing = siblingPath(first.segment, first.segment.sequence - 1);
    throw new CorruptLogError(missing, 0, "this segment of the log is missing");
  }
  const { commit } = replay.hardState;
  if (commit <= replay.last.index) return;
  throw new CorruptLogError(
    siblingPath(first.segment, tail.sequence),
    tail.end,
    `entries up to ${commit} were committed, but the log ends at entry ${replay.last.index}`,
  );
}

/** Replays a segment other than the last. All of it was durable before the next one was started. */
function replayClosedSegment(segment: SegmentBytes, end: number, replay: Replay): void {
  const stop = replayRecords(segment, end, replay);
  if (stop.inspection === null && stop.offset === end) return;
  const what = stop.inspection?.what ?? "the segment length differs from the length recorded in the next segment";
  throw new CorruptLogError(segment.name, stop.offset, what);
}

/** Replays the last segment, whose last records may be torn. */
function replayLastSegment(segment: SegmentBytes, replay: Replay): RecoveredTail {
  const { bytes, name, sequence } = segment;
  const { offset, inspection } = replayRecords(segment, bytes.length, replay);
  const usedEnd = trailingZerosStart(bytes, offset);
  const tail = {
    sequence,
    end: offset,
    durable: Math.min(replay.durable, offset),
    usedEnd,
    tornReason: null,
    isTailExpendable: replay.isTailExpendable,
  };
  // The segment ends cleanly if it is full of valid records, or only zeros follow them.
  if (inspection === null || usedEnd === offset) return tail;

  // There is data after the last valid record. It may be truncated only if it can be a torn write.
  if (inspection.state === "damaged") throw new CorruptLogError(name, offset, inspection.what);
  const evidenceOffset = findSyncEvidence(segment, { searchFrom: offset + RECORD_ALIGNMENT, invalidAt: offset });
  if (evidenceOffset !== null) {
    const what = `${inspection.what}, but a record at byte ${evidenceOffset} was written after it was durable`;
    throw new CorruptLogError(name, offset, what);
  }
  return { ...tail, tornReason: inspection.what };
}

/** Replays records up to `end` or the first invalid one. Returns where it stopped, and what is there. */
function replayRecords(
  segment: SegmentBytes,
  end: number,
  replay: Replay,
): { offset: number; inspection: Exclude<RecordInspection, { state: "record" }> | null } {
  const { bytes, sequence } = segment;
  const view = dataViewOf(bytes);
  let offset = SEGMENT_HEADER_BYTES;
  replay.durable = 0;
  while (offset < end) {
    const inspection = inspectRecord(bytes, view, offset, sequence);
    if (inspection.state !== "record") return { offset, inspection };
    replay.durable = inspection.header.durable;
    replayRecord(segment, view, offset, inspection.header.kind, replay);
    offset += inspection.header.sizeBytes;
  }
  return { offset, inspection: null };
}

function replayRecord(segment: SegmentBytes, view: DataView, offset: number, kind: RecordKind, replay: Replay): void {
  if (kind === "batch") return replayBatch(segment, view, offset, replay);
  const base = decodeBase(view, offset);
  replay.isTailExpendable = false;
  if (kind === "reset") {
    // A snapshot replaced the log. All earlier entries are obsolete, whatever their index.
    replay.lacksEarlierEntries = false;
    replay.entries = [];
    replay.last = base;
    replay.maxIndex = 0;
    replay.segments = replay.segments.map((earlier) => ({ ...earlier, maxIndex: 0 }));
  } else {
    // A compaction that stops short of where the replay began does not account for all entries of deleted segments.
    if (base.index < replay.base.index) return;
    replay.lacksEarlierEntries = false;
    replay.entries.splice(0, base.index - replay.base.index);
  }
  replay.base = base;
  // A snapshot covers the entries up to the base, so they are committed.
  if (replay.hardState.commit < base.index) replay.hardState = { ...replay.hardState, commit: base.index };
}

function replayBatch(segment: SegmentBytes, view: DataView, offset: number, replay: Replay): void {
  const batch = decodeBatch(segment.bytes, view, offset);
  const { term, votedFor } = replay.hardState;
  replay.hardState = batch.hardState ?? replay.hardState;
  // Only a commit index can be lost without harm, because the leader sends it again.
  const keepsVote = term === replay.hardState.term && votedFor === replay.hardState.votedFor;
  replay.isTailExpendable = batch.entries.length === 0 && keepsVote;
  const first = batch.entries[0];
  const last = batch.entries.at(-1);
  if (first === undefined || last === undefined) return;
  if (first.index > replay.last.index + 1) {
    const what = `entry ${first.index} follows entry ${replay.last.index}`;
    throw new CorruptLogError(segment.name, offset, what);
  }

  // The batch replaces any entries from its first index on. It may reach back into a deleted segment, in which case
  // the count is negative and the entries up to the base are skipped.
  const keepCount = first.index - 1 - replay.base.index;
  if (keepCount < replay.entries.length) replay.entries.length = Math.max(0, keepCount);
  for (const entry of batch.entries) {
    if (entry.index > replay.base.index) replay.entries.push(entry);
  }
  replay.last = last;
  replay.maxIndex = Math.max(replay.maxIndex, last.index);
}

/**
 * Returns the offset of a record that was written after the byte at `invalidAt` was durable, or null. Such a record
 * rules out a torn write. Record lengths are unknown past invalid data, so every aligned offset is tried.
 */
function findSyncEvidence(
  segment: SegmentBytes,
  { searchFrom, invalidAt }: { searchFrom: number; invalidAt: number },
): number | null {
  const { bytes, sequence } = segment;
  invariant(searchFrom % RECORD_ALIGNMENT === 0, `search begins at ${searchFrom}`);
  const view = dataViewOf(bytes);
  for (let i = searchFrom; i < bytes.length; i += RECORD_ALIGNMENT) {
    const header = readRecordHeader(bytes, view, i, sequence);
    if (header !== null && header.durable > invalidAt) return i;
  }
  return null;
}
