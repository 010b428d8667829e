import {
  type ByteWriter,
  createVarintReader,
  finishWriter,
  isFullyRead,
  readByte,
  readVarint,
  type VarintReader,
  varintSize,
  writeByte,
  writeVarint,
} from "../../base/mod.ts";
import {
  ACCEPTED,
  type ByteString,
  createVarintWriter,
  decodeMachineRefusal,
  type MachineRefusal,
  readByteString,
  unreadableResultError,
  writeLengthPrefixed,
} from "../../raft/node/mod.ts";

const PUT = 1;
const DELETE = 2;
const COMPARE_AND_SET = 3;
const TRANSACTION = 4;
const RANGE = 5;
const LEASE = 6;
const CLOCK = 7;
const COMPACT = 8;
/** The overhead counted per record, in addition to key and value. */
export const RECORD_OVERHEAD_BYTES = 128;

/** The result of a put. */
interface KvPutResult {
  readonly type: "put";
  /** The store's revision afterwards. */
  readonly revision: number;
  /** The replaced record, if there was one and it was requested. */
  readonly previous: KvRecord | null;
}

/** The result of a delete. */
export interface KvDeleteResult {
  readonly type: "delete";
  /** The store's revision afterwards; unchanged if no key was deleted. */
  readonly revision: number;
  /** How many keys were deleted. */
  readonly deleted: number;
  /** The deleted records, if requested: in key order, up to about 1 MiB. */
  readonly previous: readonly KvRecord[];
}

/** The result of a compare-and-set. */
interface KvCompareAndSetResult {
  readonly type: "compare_and_set";
  /** The store's revision afterwards. */
  readonly revision: number;
  readonly succeeded: boolean;
  /** The record that was not as expected; null when there is none, or when it succeeded. */
  readonly current: KvRecord | null;
}

/** The result of a range read in a transaction. */
export interface KvRangeResult {
  readonly type: "range";
  /** The store's revision at that step. */
  readonly revision: number;
  /** How many keys the range has in all. */
  readonly count: number;
  /** The first of them in order, up to the limit and about 1 MiB. */
  readonly records: readonly KvRecord[];
}

/** The result of a transaction step. */
export type KvStepResult = KvPutResult | KvDeleteResult | KvRangeResult;

/** The result of a transaction. */
interface KvTransactionResult {
  readonly type: "transaction";
  /** The store's revision afterwards; unchanged if nothing was written. */
  readonly revision: number;
  /** Whether all comparisons held. */
  readonly succeeded: boolean;
  /** The result of each executed step. */
  readonly answers: readonly KvStepResult[];
}

/** The result of a lease grant, renewal or revocation. */
interface KvLeaseResult {
  readonly type: "lease";
  /** The store's revision afterwards. */
  readonly revision: number;
  /** The remaining TTL; 0 after a revocation. */
  readonly ttlMs: number;
}

/** The result of a tick. */
interface KvClockResult {
  readonly type: "clock";
  /** The store's revision afterwards. */
  readonly revision: number;
  /** The lease clock afterwards. */
  readonly clockMs: number;
}

/** The result of a compaction. */
interface KvCompactResult {
  readonly type: "compact";
  /** The store's revision. */
  readonly revision: number;
}

/** The result of any key-value operation. */
export type KvResult =
  | KvLeaseResult
  | KvClockResult
  | KvCompactResult
  | KvTransactionResult
  | KvPutResult
  | KvDeleteResult
  | KvCompareAndSetResult
  | MachineRefusal;

/**
 * Encodes the result of an operation that was carried out.
 *
 * @param result The result.
 * @returns The encoded bytes.
 */
export function encodeKvResult(
  result: Exclude<KvResult, MachineRefusal>,
): Uint8Array {
  const writer = createVarintWriter(4 + varintSize(result.revision));
  writeByte(writer, ACCEPTED);
  if (result.type === "transaction") writeTransaction(writer, result);
  else writeResult(writer, result);
  return finishWriter(writer);
}

type PlainResult =
  | KvStepResult
  | KvCompareAndSetResult
  | KvLeaseResult
  | KvClockResult
  | KvCompactResult;

/** Writes any result but a transaction's: a tag, the revision, a number, and its records if it has any. */
function writeResult(writer: ByteWriter, result: PlainResult): void {
  switch (result.type) {
    case "put":
      writeHead(writer, PUT, result.revision, 0);
      writeOne(writer, result.previous);
      break;
    case "delete":
      writeHead(writer, DELETE, result.revision, result.deleted);
      writeRecords(writer, result.previous);
      break;
    case "compare_and_set": {
      const succeeded = result.succeeded ? 1 : 0;
      writeHead(writer, COMPARE_AND_SET, result.revision, succeeded);
      writeOne(writer, result.current);
      break;
    }
    case "range":
      writeHead(writer, RANGE, result.revision, result.count);
      writeRecords(writer, result.records);
      break;
    case "lease":
      writeHead(writer, LEASE, result.revision, result.ttlMs);
      break;
    case "clock":
      writeHead(writer, CLOCK, result.revision, result.clockMs);
      break;
    case "compact":
      writeHead(writer, COMPACT, result.revision, 0);
      break;
  }
}

function writeHead(
  writer: ByteWriter,
  tag: number,
  revision: number,
  second: number,
): void {
  writeByte(writer, tag);
  writeVarint(writer, revision);
  writeVarint(writer, second);
}

function writeOne(writer: ByteWriter, record: KvRecord | null): void {
  writeByte(writer, record === null ? 0 : 1);
  if (record !== null) writeKvRecord(writer, record, "leased");
}

function writeRecords(
  writer: ByteWriter,
  records: readonly KvRecord[],
): void {
  writeVarint(writer, records.length);
  for (const record of records) writeKvRecord(writer, record, "leased");
}

function writeTransaction(
  writer: ByteWriter,
  { revision, succeeded, answers }: KvTransactionResult,
): void {
  writeHead(writer, TRANSACTION, revision, succeeded ? 1 : 0);
  writeVarint(writer, answers.length);
  for (const answer of answers) writeResult(writer, answer);
}

/**
 * Decodes the result of a key-value operation.
 *
 * @param data What `applyOperation` returned.
 * @returns The result or the refusal.
 * @throws {RangeError} If the bytes are not a key-value result.
 */
export function decodeKvResult(data: Uint8Array): KvResult {
  const refusal = decodeMachineRefusal(data);
  if (refusal !== null) return refusal;
  const reader = createVarintReader(data);
  readByte(reader);
  const tag = readByte(reader);
  const revision = readVarint(reader);
  const second = readVarint(reader);
  const result = tag === TRANSACTION
    ? readTransaction(reader, revision, second === 1)
    : readResult(reader, tag, revision, second);
  if (!isFullyRead(reader)) throw unreadableResultError();
  return result;
}

function readResult(
  reader: VarintReader,
  tag: number,
  revision: number,
  second: number,
): Exclude<PlainResult, KvRangeResult> {
  if (tag === LEASE) return { type: "lease", revision, ttlMs: second };
  if (tag === CLOCK) return { type: "clock", revision, clockMs: second };
  if (tag === COMPACT) return { type: "compact", revision };
  if (tag === COMPARE_AND_SET) {
    const [current = null] = readRecords(reader);
    const succeeded = second === 1;
    return { type: "compare_and_set", revision, succeeded, current };
  }
  const result = readStepResult(reader, tag, revision, second);
  if (result.type === "range") throw unreadableResultError();
  return result;
}

function readStepResult(
  reader: VarintReader,
  tag: number,
  revision: number,
  second: number,
): KvStepResult {
  const records = readRecords(reader);
  switch (tag) {
    case PUT:
      return { type: "put", revision, previous: records[0] ?? null };
    case DELETE:
      return { type: "delete", revision, deleted: second, previous: records };
    case RANGE:
      return { type: "range", revision, count: second, records };
    default:
      throw unreadableResultError();
  }
}

function readTransaction(
  reader: VarintReader,
  revision: number,
  succeeded: boolean,
): KvTransactionResult {
  const count = readVarint(reader);
  const answers: KvStepResult[] = [];
  while (answers.length < count && !reader.failed) {
    const tag = readByte(reader);
    const own = readVarint(reader);
    answers.push(readStepResult(reader, tag, own, readVarint(reader)));
  }
  return { type: "transaction", revision, succeeded, answers };
}

function readRecords(reader: VarintReader): KvRecord[] {
  const records: KvRecord[] = [];
  const count = readVarint(reader);
  while (records.length < count && !reader.failed) {
    records.push(readKvRecord(reader, "leased"));
  }
  return records;
}

/** An immutable key with its value and metadata. */
export interface KvRecord {
  readonly key: ByteString;
  readonly value: ByteString;
  /** The revision of the key's latest creation. */
  readonly createRevision: number;
  /** The revision that last changed it. */
  readonly modRevision: number;
  /** The number of puts since the creation, starting at 1. */
  readonly version: number;
  /** The attached lease; 0 for none. */
  readonly lease: number;
  /** The Unix time of the latest creation, by the proposer's clock; 0 if unknown. */
  readonly createdAtMs: number;
  /** When it was last set. */
  readonly updatedAtMs: number;
}

/** The encoding of a record. `timed` adds the timestamps. */
type RecordFormat = "leased" | "timed";

/**
 * Writes a record.
 *
 * @param writer The output.
 * @param record The record.
 * @param format `timed` for snapshots; `leased` for results, which omit the timestamps.
 */
export function writeKvRecord(
  writer: ByteWriter,
  record: KvRecord,
  format: RecordFormat,
): void {
  writeLengthPrefixed(writer, record.key);
  writeLengthPrefixed(writer, record.value);
  writeVarint(writer, record.createRevision);
  writeVarint(writer, record.modRevision);
  writeVarint(writer, record.version);
  writeVarint(writer, record.lease);
  if (format === "leased") return;
  writeVarint(writer, record.createdAtMs);
  writeVarint(writer, record.updatedAtMs);
}

/**
 * Reads a record.
 *
 * @param reader The input.
 * @param format The format in which it was written.
 * @returns The record, meaningless when the reader has failed.
 */
export function readKvRecord(
  reader: VarintReader,
  format: RecordFormat,
): KvRecord {
  const key = readByteString(reader);
  const value = readByteString(reader);
  const createRevision = readVarint(reader);
  const modRevision = readVarint(reader);
  const version = readVarint(reader);
  const lease = readVarint(reader);
  const isTimed = format === "timed";
  return {
    key,
    value,
    createRevision,
    modRevision,
    version,
    lease,
    createdAtMs: isTimed ? readVarint(reader) : 0,
    updatedAtMs: isTimed ? readVarint(reader) : 0,
  };
}
