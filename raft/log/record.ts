/**
 * The on-disk format of a log record, which is the unit of atomic writing. Integers are little-endian.
 *
 * ```text
 * record          header | payload | zero padding | LAST_BYTE
 * batch payload   has hard state (4) | entry count (4) | [hard state (24)] | [first index (8) | entry...]
 * entry           term (8) | data length (4) | kind (4) | data
 * base payload    index (8) | term (8)
 * ```
 *
 * Field sizes are in bytes. A base record moves the log's base, the position just before its first entry. Records are
 * written into zero-filled segment files, so a torn write (one that a crash interrupted) leaves zeros where data is
 * missing. Functions that take both `bytes` and `view` expect two views of the same range.
 *
 * @module
 */
import { crc32 } from "node:zlib";
import { dataViewOf, invariant } from "../../base/mod.ts";
import type { Entry, EntryKind, HardState, Index, Term } from "../core/mod.ts";
import type { LogBatch } from "../ports.ts";
import { getUint53, isUnwritten, SECTOR_BYTES, setUint53 } from "./format.ts";

/** The maximum size of an entry in a record. */
export const MAX_RECORD_ENTRY_BYTES = 64 * 1024 * 1024;
/** The largest record, and with it the largest batch. */
export const MAX_RECORD_BYTES = 256 * 1024 * 1024;
/** Records begin at multiples of this, so that no header lies in two sectors. */
export const RECORD_ALIGNMENT = 32;

const HEADER_BYTES = 32;
/**
 * The offsets of the header's fields. `crc` covers the bytes before it, and is seeded with the segment's number.
 * Together with `offset`, that makes a record valid only at the position where it was written.
 */
const HEADER = {
  kind: 1,
  payloadBytes: 4,
  bodyCrc: 8,
  offset: 12,
  durable: 16,
  zeroSectors: 20,
  crc: 24,
  endMark: 31,
} as const;
const BATCH_PREFIX_BYTES = 8;
const ENTRY_COUNT_OFFSET = 4;
const HARD_STATE_BYTES = 24;
const HARD_STATE = { term: 0, commit: 8, votedFor: 16 } as const;
const INDEX_BYTES = 8;
const ENTRY_HEADER_BYTES = 16;
const ENTRY = { term: 0, dataBytes: 8, kind: 12 } as const;
const BASE_PAYLOAD_BYTES = 16;

// Both marker bytes have several bits set, so that one bit flip cannot make them look unwritten.
const FIRST_BYTE = 0xa7;
const LAST_BYTE = 0xd3;
// A kind is stored as its position in its list plus one, so the order is part of the format.
const KINDS = ["batch", "compact", "reset"] as const;
const ENTRY_KINDS: readonly EntryKind[] = ["noop", "configuration", "command"];

/** The kind of a record. */
export type RecordKind = typeof KINDS[number];

/** The position of a record, which its checksum covers. */
export interface RecordPosition {
  /** The segment's number. */
  readonly sequence: number;
  /** Where in the segment the record begins. */
  readonly offset: number;
  /** How far the segment is durable when the record is written. */
  readonly durable: number;
}

/** A position in the log. */
export interface LogPosition {
  readonly index: Index;
  readonly term: Term;
}

/** A valid record's header. */
interface RecordHeader {
  readonly kind: RecordKind;
  readonly bodyCrc: number;
  /** How far the segment was durable when the record was written. */
  readonly durable: number;
  /** How many of the record's whole sectors hold nothing but zeros. */
  readonly zeroSectors: number;
  /** The size with header and padding. */
  readonly sizeBytes: number;
}

/** The result of inspecting an offset: a valid record, blank space, a torn write, or corruption. */
export type RecordInspection =
  | { readonly state: "record"; readonly header: RecordHeader }
  | { readonly state: "blank" | "torn" | "damaged"; readonly what: string };

/** Returns the size of a record, with header, end mark and padding. */
function recordBytes(payloadBytes: number): number {
  const unpadded = HEADER_BYTES + payloadBytes + 1;
  return Math.ceil(unpadded / RECORD_ALIGNMENT) * RECORD_ALIGNMENT;
}

function payloadBytes(batch: LogBatch): number {
  let bytes = BATCH_PREFIX_BYTES + (batch.hardState === null ? 0 : HARD_STATE_BYTES);
  const { entries } = batch;
  if (entries.length > 0) bytes += INDEX_BYTES;
  for (const entry of entries) bytes += ENTRY_HEADER_BYTES + entry.data.length;
  return bytes;
}

/** Returns the size of a batch's record. */
export function batchBytes(batch: LogBatch): number {
  return recordBytes(payloadBytes(batch));
}

/** The size of a record that moves the log's base. */
export const BASE_RECORD_BYTES = recordBytes(BASE_PAYLOAD_BYTES);

/** Counts the disk sectors between `start` and `end` that are all zeros. `position` is the file offset of `start`. */
function countZeroSectors(bytes: Uint8Array, view: DataView, start: number, end: number, position: number): number {
  let count = 0;
  const bytesToBoundary = (SECTOR_BYTES - position % SECTOR_BYTES) % SECTOR_BYTES;
  for (let cursor = start + bytesToBoundary; cursor + SECTOR_BYTES <= end; cursor += SECTOR_BYTES) {
    // Fast path: a written sector rarely starts with a zero word.
    if (view.getUint32(cursor, true) !== 0) continue;
    if (isZero(bytes, cursor, cursor + SECTOR_BYTES)) count++;
  }
  return count;
}

function isZero(bytes: Uint8Array, from: number, to: number): boolean {
  for (let cursor = from; cursor < to; cursor++) if (bytes[cursor] !== 0) return false;
  return true;
}

/** Fills in the header and the end mark of a record whose payload has been written. */
function finishRecord(
  bytes: Uint8Array,
  view: DataView,
  kind: RecordKind,
  payload: number,
  position: RecordPosition,
): Uint8Array {
  // Order matters: the body checksum and the count of zero sectors include the end mark, and the header checksum
  // covers both of them.
  bytes[bytes.length - 1] = LAST_BYTE;
  bytes[0] = FIRST_BYTE;
  bytes[HEADER.kind] = KINDS.indexOf(kind) + 1;
  view.setUint32(HEADER.payloadBytes, payload, true);
  view.setUint32(HEADER.bodyCrc, crc32(bytes.subarray(HEADER_BYTES)), true);
  view.setUint32(HEADER.offset, position.offset, true);
  view.setUint32(HEADER.durable, position.durable, true);
  const zeros = countZeroSectors(bytes, view, 0, bytes.length, position.offset);
  view.setUint32(HEADER.zeroSectors, zeros, true);
  view.setUint32(HEADER.crc, crc32(bytes.subarray(0, HEADER.crc), position.sequence >>> 0), true);
  bytes[HEADER.endMark] = LAST_BYTE;
  return bytes;
}

/**
 * Encodes a batch of consecutive entries as one record, which recovery treats atomically.
 *
 * @throws {RangeError} When an entry or the batch is too large.
 */
export function encodeBatch(batch: LogBatch, position: RecordPosition): Uint8Array {
  const payload = payloadBytes(batch);
  const size = recordBytes(payload);
  if (size > MAX_RECORD_BYTES) {
    throw new RangeError(`Batch of ${size} bytes exceeds the limit of ${MAX_RECORD_BYTES} bytes. Split the batch`);
  }

  const bytes = new Uint8Array(size);
  const view = dataViewOf(bytes);
  let cursor = HEADER_BYTES;
  bytes[cursor] = batch.hardState === null ? 0 : 1;
  view.setUint32(cursor + ENTRY_COUNT_OFFSET, batch.entries.length, true);
  cursor += BATCH_PREFIX_BYTES;
  if (batch.hardState !== null) {
    putHardState(view, cursor, batch.hardState);
    cursor += HARD_STATE_BYTES;
  }
  putEntries(bytes, view, cursor, batch.entries);
  return finishRecord(bytes, view, "batch", payload, position);
}

/** Writes a hard state in 24 bytes. */
export function putHardState(view: DataView, cursor: number, hardState: HardState): void {
  setUint53(view, cursor + HARD_STATE.term, hardState.term);
  setUint53(view, cursor + HARD_STATE.commit, hardState.commit);
  setUint53(view, cursor + HARD_STATE.votedFor, hardState.votedFor);
}

/** Reads what {@linkcode putHardState} wrote. */
export function getHardState(view: DataView, cursor: number): HardState {
  return {
    term: getUint53(view, cursor + HARD_STATE.term),
    votedFor: getUint53(view, cursor + HARD_STATE.votedFor),
    commit: getUint53(view, cursor + HARD_STATE.commit),
  };
}

function putEntries(bytes: Uint8Array, view: DataView, start: number, entries: readonly Entry[]): void {
  const first = entries[0];
  if (first === undefined) return;
  setUint53(view, start, first.index);
  let cursor = start + INDEX_BYTES;
  let index = first.index;
  for (const entry of entries) {
    const { data } = entry;
    invariant(entry.index === index, `entry ${entry.index} follows a gap`);
    index++;
    if (data.length > MAX_RECORD_ENTRY_BYTES) {
      throw new RangeError(
        `Entry of ${data.length} bytes exceeds the limit of ${MAX_RECORD_ENTRY_BYTES} bytes. Split the entry`,
      );
    }
    setUint53(view, cursor + ENTRY.term, entry.term);
    view.setUint32(cursor + ENTRY.dataBytes, data.length, true);
    bytes[cursor + ENTRY.kind] = ENTRY_KINDS.indexOf(entry.kind) + 1;
    bytes.set(data, cursor + ENTRY_HEADER_BYTES);
    cursor += ENTRY_HEADER_BYTES + data.length;
  }
}

/** Encodes a record that moves the log's base. `compact` keeps the entries after the new base, `reset` drops all. */
export function encodeBase(kind: "compact" | "reset", base: LogPosition, position: RecordPosition): Uint8Array {
  const bytes = new Uint8Array(BASE_RECORD_BYTES);
  const view = dataViewOf(bytes);
  setUint53(view, HEADER_BYTES, base.index);
  setUint53(view, HEADER_BYTES + INDEX_BYTES, base.term);
  return finishRecord(bytes, view, kind, BASE_PAYLOAD_BYTES, position);
}

/** Reads a record's header; null if there is no valid one. */
export function readRecordHeader(
  bytes: Uint8Array,
  view: DataView,
  offset: number,
  sequence: number,
): RecordHeader | null {
  if (offset + HEADER_BYTES > bytes.length) return null;
  if (bytes[offset] !== FIRST_BYTE || bytes[offset + HEADER.endMark] !== LAST_BYTE) return null;
  const crc = crc32(bytes.subarray(offset, offset + HEADER.crc), sequence >>> 0);
  if (view.getUint32(offset + HEADER.crc, true) !== crc) return null;
  if (view.getUint32(offset + HEADER.offset, true) !== offset) return null;
  const kind = KINDS[view.getUint8(offset + HEADER.kind) - 1];
  if (kind === undefined) return null;

  const payload = view.getUint32(offset + HEADER.payloadBytes, true);
  return {
    kind,
    bodyCrc: view.getUint32(offset + HEADER.bodyCrc, true),
    durable: view.getUint32(offset + HEADER.durable, true),
    zeroSectors: view.getUint32(offset + HEADER.zeroSectors, true),
    sizeBytes: recordBytes(payload),
  };
}

/** Returns the header of the record expected at an offset, or why there is none. */
export function inspectRecord(bytes: Uint8Array, view: DataView, offset: number, sequence: number): RecordInspection {
  const bodyStart = offset + HEADER_BYTES;
  if (bodyStart > bytes.length) return { state: "blank", what: "unexpected end of file" };
  const header = readRecordHeader(bytes, view, offset, sequence);
  if (header === null) {
    const raw = bytes.subarray(offset, bodyStart);
    if (isUnwritten(raw)) return { state: "blank", what: "missing record header" };
    // A written header starts and ends with a non-zero mark. If both are there, a crash cannot explain the mismatch.
    const torn = raw[0] === 0 || raw[HEADER_BYTES - 1] === 0;
    return { state: torn ? "torn" : "damaged", what: "invalid record header" };
  }

  const recordEnd = offset + header.sizeBytes;
  if (recordEnd > bytes.length) return { state: "damaged", what: "the record extends past the end of the file" };
  const body = bytes.subarray(bodyStart, recordEnd);
  if (crc32(body) === header.bodyCrc) return { state: "record", header };

  // A torn write leaves the segment's original zeros in place of the record's end, or of whole sectors. Any other
  // difference cannot come from a crash.
  const lacksEndMark = bytes[recordEnd - 1] === 0;
  const lacksSectors = countZeroSectors(bytes, view, offset, recordEnd, offset) > header.zeroSectors;
  const torn = lacksEndMark || lacksSectors;
  return { state: torn ? "torn" : "damaged", what: "record checksum mismatch" };
}

/** Decodes a validated batch record. The entries' data are views into the segment. */
export function decodeBatch(
  bytes: Uint8Array,
  view: DataView,
  offset: number,
): { hardState: HardState | null; entries: Entry[] } {
  let cursor = offset + HEADER_BYTES;
  const hasHardState = bytes[cursor] === 1;
  const count = view.getUint32(cursor + ENTRY_COUNT_OFFSET, true);
  cursor += BATCH_PREFIX_BYTES;
  const hardState = hasHardState ? getHardState(view, cursor) : null;
  if (hardState !== null) cursor += HARD_STATE_BYTES;

  const entries: Entry[] = [];
  if (count === 0) return { hardState, entries };
  let index = getUint53(view, cursor);
  cursor += INDEX_BYTES;
  for (let n = 0; n < count; n++) {
    const term = getUint53(view, cursor + ENTRY.term);
    const length = view.getUint32(cursor + ENTRY.dataBytes, true);
    const kind = ENTRY_KINDS[view.getUint8(cursor + ENTRY.kind) - 1];
    invariant(kind !== undefined, `entry ${index} has an unknown kind`);
    cursor += ENTRY_HEADER_BYTES;
    entries.push({ index, term, kind, data: bytes.subarray(cursor, cursor + length) });
    cursor += length;
    index++;
  }
  return { hardState, entries };
}

/** Decodes a validated record that moves the log's base. */
export function decodeBase(view: DataView, offset: number): LogPosition {
  return { index: getUint53(view, offset + HEADER_BYTES), term: getUint53(view, offset + HEADER_BYTES + INDEX_BYTES) };
}
