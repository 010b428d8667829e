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
  type ByteString,
  createVarintWriter,
  lengthPrefixedSize,
  readByteString,
  writeLengthPrefixed,
} from "../../raft/node/mod.ts";

/** A key range, as in etcd. */
export interface KvRange {
  /** The key, or the first one. */
  readonly key: ByteString;
  /** Empty: `key` alone. `"\0"`: every key from `key` on. Else the first key that is left out. */
  readonly rangeEnd: ByteString;
}

/** Sets a key, whether it exists or not. */
export interface KvPut {
  readonly type: "put";
  readonly key: ByteString;
  readonly value: ByteString;
  /** Whether to return the record that was replaced. */
  readonly returnPrevious: boolean;
  /**
   * The id of an existing lease to attach the key to; 0 for none.
   *
   * @default {0}
   */
  readonly lease?: number;
  /** {@linkcode KvTransaction.atMs} */
  readonly atMs?: number;
}

/** Deletes one key or a range, all in one revision. */
export interface KvDelete extends KvRange {
  readonly type: "delete";
  /** Whether to return the records that were deleted. */
  readonly returnPrevious: boolean;
}

/** The condition of a {@linkcode KvCompareAndSet}. */
export type KvExpectation =
  /** The key was last modified at this revision; 0 means that it does not exist. */
  | { readonly type: "mod_revision"; readonly modRevision: number }
  /** The key exists and has this value. */
  | { readonly type: "value"; readonly value: ByteString };

/** Sets or deletes a key if it is as expected. */
export interface KvCompareAndSet {
  readonly type: "compare_and_set";
  readonly key: ByteString;
  readonly expected: KvExpectation;
  /** The new value; null deletes the key. */
  readonly value: ByteString | null;
  /** {@linkcode KvTransaction.atMs} */
  readonly atMs?: number;
}

/** Reads one key or a range; only within a {@linkcode KvTransaction}. */
export interface KvRangeRead extends KvRange {
  readonly type: "range";
  /** How many records to return at most; 0 only counts. */
  readonly limit: number;
}

/** A comparison operator. */
export type KvRelation = "equal" | "greater" | "less" | "not_equal";

/** A condition on every key of a range. A missing key has version and revisions 0, and no value. */
export interface KvComparison extends KvRange {
  readonly relation: KvRelation;
  readonly operand:
    | {
      readonly type: "version" | "create_revision" | "mod_revision";
      readonly number: number;
    }
    | { readonly type: "value"; readonly value: ByteString };
}

/** One step of a {@linkcode KvTransaction}. */
export type KvStep = KvPut | KvDelete | KvRangeRead;

/** Runs one of two lists of steps, all in one revision. */
export interface KvTransaction {
  readonly type: "transaction";
  readonly comparisons: readonly KvComparison[];
  /** The steps to run if all comparisons hold. */
  readonly success: readonly KvStep[];
  /** The steps to run otherwise. */
  readonly failure: readonly KvStep[];
  /**
   * The request's Unix time by the proposer's clock. It only sets the records' timestamps. Within a transaction, the
   * transaction's time overrides those of its steps.
   *
   * @default {0, for unknown}
   */
  readonly atMs?: number;
}

/** Grants a lease. */
export interface KvLeaseGrant {
  readonly type: "lease_grant";
  /** An unused lease id, 1 or higher. */
  readonly id: number;
  /** The lease's TTL. */
  readonly ttlMs: number;
}

/** Renews a lease, or revokes it and deletes its keys. */
export interface KvLeaseChange {
  readonly type: "lease_renew" | "lease_revoke";
  readonly id: number;
}

/** Advances the lease clock if it still equals `fromMs`. */
export interface KvTick {
  readonly type: "tick";
  /** The lease clock at the start of the measured interval. */
  readonly fromMs: number;
  /** The elapsed time; at most one second counts. */
  readonly byMs: number;
}

/** Discards the history up to a revision, on all members. */
interface KvCompact {
  readonly type: "compact";
  readonly revision: number;
}

/** An operation on a key-value store. */
export type KvOperation =
  | KvPut
  | KvDelete
  | KvCompareAndSet
  | KvTransaction
  | KvLeaseGrant
  | KvLeaseChange
  | KvTick
  | KvCompact;

const PUT = 1;
const DELETE = 2;
const COMPARE_AND_SET = 3;
const TRANSACTION = 4;
const RANGE = 5;
const LEASE_GRANT = 6;
const LEASE_RENEW = 7;
const LEASE_REVOKE = 8;
const TICK = 9;
const COMPACT = 10;

const RETURN_PREVIOUS = 1;
const HAS_LEASE = 2;
const EXPECT_VALUE = 1;
const SET_VALUE = 2;
/** A flag of all operations that set keys. */
const HAS_TIME = 4;

/** The initial buffer size for operations without a single key. */
const OTHER_BYTES = 32;

const RELATIONS = ["equal", "greater", "less", "not_equal"] as const;
const OPERANDS = [
  "version",
  "create_revision",
  "mod_revision",
  "value",
] as const;

/**
 * Returns the range of the keys with a prefix.
 *
 * @param prefix The prefix; empty for all keys.
 * @returns Their range.
 *
 * @example Usage
 * ```ts
 * import { prefixRange } from "./operation.ts";
 *
 * const { key, rangeEnd } = prefixRange("app/");
 * if (key !== "app/" || rangeEnd !== "app0") throw new Error("0 comes after /");
 * ```
 */
export function prefixRange(prefix: ByteString): KvRange {
  let length = prefix.length;
  while (length > 0 && prefix.charCodeAt(length - 1) === 0xff) length -= 1;
  if (length === 0) return { key: prefix, rangeEnd: "\0" };
  const last = String.fromCharCode(prefix.charCodeAt(length - 1) + 1);
  return { key: prefix, rangeEnd: prefix.slice(0, length - 1) + last };
}

/**
 * Encodes an operation for a key-value store.
 *
 * @param operation The operation.
 * @returns The `data` of a `RaftOperation`.
 *
 * @example Usage
 * ```ts
 * import { textToByteString } from "../../raft/node/wire.ts";
 * import { encodeKvOperation } from "./operation.ts";
 *
 * const data = encodeKvOperation({
 *   type: "put",
 *   key: textToByteString("color"),
 *   value: textToByteString("blue"),
 *   returnPrevious: false,
 * });
 * if (data.length !== 13) throw new Error("Thirteen bytes expected");
 * ```
 */
export function encodeKvOperation(operation: KvOperation): Uint8Array {
  const writer = createVarintWriter(encodedSize(operation));
  writeOperation(writer, operation);
  return finishWriter(writer);
}

function writeOperation(
  writer: ByteWriter,
  operation: KvOperation | KvRangeRead,
): void {
  switch (operation.type) {
    case "put":
      writePut(writer, operation);
      break;
    case "delete":
      writeByte(writer, DELETE);
      writeByte(writer, operation.returnPrevious ? RETURN_PREVIOUS : 0);
      writeLengthPrefixed(writer, operation.key);
      writeLengthPrefixed(writer, operation.rangeEnd);
      break;
    case "compare_and_set":
      writeCompareAndSet(writer, operation);
      break;
    case "range":
      writeByte(writer, RANGE);
      writeByte(writer, 0);
      writeLengthPrefixed(writer, operation.key);
      writeLengthPrefixed(writer, operation.rangeEnd);
      writeVarint(writer, operation.limit);
      break;
    case "transaction":
      writeTransaction(writer, operation);
      break;
    default:
      writeNumbers(writer, operation);
  }
}

function writePut(
  writer: ByteWriter,
  { key, value, returnPrevious, lease = 0, atMs = 0 }: KvPut,
): void {
  const previous = returnPrevious ? RETURN_PREVIOUS : 0;
  const leased = lease === 0 ? 0 : HAS_LEASE;
  writeByte(writer, PUT);
  writeByte(writer, previous | leased | timeFlag(atMs));
  writeLengthPrefixed(writer, key);
  writeLengthPrefixed(writer, value);
  if (lease !== 0) writeVarint(writer, lease);
  if (atMs !== 0) writeVarint(writer, atMs);
}

function timeFlag(atMs: number): number {
  return atMs === 0 ? 0 : HAS_TIME;
}

function readTime(reader: VarintReader, flags: number): number {
  return (flags & HAS_TIME) === 0 ? 0 : readVarint(reader);
}

/** The operations that consist of one or two numbers. */
type NumbersOperation = KvLeaseGrant | KvLeaseChange | KvTick | KvCompact;

function writeNumbers(writer: ByteWriter, operation: NumbersOperation): void {
  const [tag, first, second] = numbersOf(operation);
  writeByte(writer, tag);
  writeByte(writer, 0);
  writeVarint(writer, first);
  writeVarint(writer, second);
}

function numbersOf(
  operation: NumbersOperation,
): readonly [tag: number, first: number, second: number] {
  switch (operation.type) {
    case "lease_grant":
      return [LEASE_GRANT, operation.id, operation.ttlMs];
    case "lease_renew":
      return [LEASE_RENEW, operation.id, 0];
    case "lease_revoke":
      return [LEASE_REVOKE, operation.id, 0];
    case "tick":
      return [TICK, operation.fromMs, operation.byMs];
    case "compact":
      return [COMPACT, operation.revision, 0];
  }
}

function readNumbers(
  reader: VarintReader,
  tag: number,
  flags: number,
): NumbersOperation | null {
  if (flags !== 0) return null;
  const first = readVarint(reader);
  const second = readVarint(reader);
  switch (tag) {
    case LEASE_GRANT:
      return { type: "lease_grant", id: first, ttlMs: second };
    case LEASE_RENEW:
      return { type: "lease_renew", id: first };
    case LEASE_REVOKE:
      return { type: "lease_revoke", id: first };
    case TICK:
      return { type: "tick", fromMs: first, byMs: second };
    case COMPACT:
      return { type: "compact", revision: first };
    default:
      return null;
  }
}

/** Decodes the output of {@linkcode encodeKvOperation}. Returns null when the bytes are malformed. */
export function decodeKvOperation(data: Uint8Array): KvOperation | null {
  const reader = createVarintReader(data);
  const tag = readByte(reader);
  const flags = readByte(reader);
  const operation = tag <= COMPARE_AND_SET
    ? readBody(reader, tag, flags)
    : tag === TRANSACTION
    ? readTransaction(reader, flags)
    : readNumbers(reader, tag, flags);
  return isFullyRead(reader) ? operation : null;
}

function readTransaction(
  reader: VarintReader,
  flags: number,
): KvTransaction | null {
  if ((flags & ~HAS_TIME) !== 0) return null;
  const comparisons = readList(reader, readComparison);
  const success = readList(reader, readStep);
  const failure = readList(reader, readStep);
  if (!comparisons || !success || !failure) return null;
  const atMs = readTime(reader, flags);
  return { type: "transaction", comparisons, success, failure, atMs };
}

/** Reads a count and that many items; null if an item is malformed. */
function readList<T>(
  reader: VarintReader,
  read: (reader: VarintReader) => T | null,
): T[] | null {
  const count = readVarint(reader);
  const items: T[] = [];
  while (items.length < count && !reader.failed) {
    const item = read(reader);
    if (item === null) return null;
    items.push(item);
  }
  return items;
}

function readComparison(reader: VarintReader): KvComparison | null {
  const relation = RELATIONS[readByte(reader)];
  const type = OPERANDS[readByte(reader)];
  const key = readByteString(reader);
  const rangeEnd = readByteString(reader);
  if (relation === undefined || type === undefined) return null;
  const operand = type === "value"
    ? { type, value: readByteString(reader) }
    : { type, number: readVarint(reader) };
  return { key, rangeEnd, relation, operand };
}

function readStep(reader: VarintReader): KvStep | null {
  const tag = readByte(reader);
  const flags = readByte(reader);
  if (tag === PUT || tag === DELETE) return readBody(reader, tag, flags);
  if (tag !== RANGE || flags !== 0) return null;
  const key = readByteString(reader);
  const rangeEnd = readByteString(reader);
  return { type: "range", key, rangeEnd, limit: readVarint(reader) };
}

function writeTransaction(
  writer: ByteWriter,
  { comparisons, success, failure, atMs = 0 }: KvTransaction,
): void {
  writeByte(writer, TRANSACTION);
  writeByte(writer, timeFlag(atMs));
  writeVarint(writer, comparisons.length);
  for (const { key, rangeEnd, relation, operand } of comparisons) {
    writeByte(writer, RELATIONS.indexOf(relation));
    writeByte(writer, OPERANDS.indexOf(operand.type));
    writeLengthPrefixed(writer, key);
    writeLengthPrefixed(writer, rangeEnd);
    if (operand.type === "value") writeLengthPrefixed(writer, operand.value);
    else writeVarint(writer, operand.number);
  }
  for (const steps of [success, failure]) {
    writeVarint(writer, steps.length);
    for (const step of steps) writeOperation(writer, step);
  }
  if (atMs !== 0) writeVarint(writer, atMs);
}

function readBody(
  reader: VarintReader,
  tag: typeof PUT | typeof DELETE,
  flags: number,
): KvPut | KvDelete | null;
function readBody(
  reader: VarintReader,
  tag: number,
  flags: number,
): KvPut | KvDelete | KvCompareAndSet | null;
function readBody(
  reader: VarintReader,
  tag: number,
  flags: number,
): KvPut | KvDelete | KvCompareAndSet | null {
  if (tag === COMPARE_AND_SET) return readCompareAndSet(reader, flags);
  if (flags > RETURN_PREVIOUS + HAS_LEASE + HAS_TIME) return null;
  const returnPrevious = (flags & RETURN_PREVIOUS) !== 0;
  const key = readByteString(reader);
  const second = readByteString(reader);
  if (tag === PUT) {
    const lease = (flags & HAS_LEASE) === 0 ? 0 : readVarint(reader);
    const atMs = readTime(reader, flags);
    return { type: "put", key, value: second, returnPrevious, lease, atMs };
  }
  if (tag !== DELETE || flags > RETURN_PREVIOUS) return null;
  return { type: "delete", key, rangeEnd: second, returnPrevious };
}

function readCompareAndSet(
  reader: VarintReader,
  flags: number,
): KvCompareAndSet | null {
  if (flags > EXPECT_VALUE + SET_VALUE + HAS_TIME) return null;
  const key = readByteString(reader);
  const expected: KvExpectation = (flags & EXPECT_VALUE) !== 0
    ? { type: "value", value: readByteString(reader) }
    : { type: "mod_revision", modRevision: readVarint(reader) };
  const value = (flags & SET_VALUE) !== 0 ? readByteString(reader) : null;
  const atMs = readTime(reader, flags);
  return { type: "compare_and_set", key, expected, value, atMs };
}

function writeCompareAndSet(
  writer: ByteWriter,
  operation: KvCompareAndSet,
): void {
  const { expected, key, value, atMs = 0 } = operation;
  const expects = expected.type === "value" ? EXPECT_VALUE : 0;
  const sets = value === null ? 0 : SET_VALUE;
  writeByte(writer, COMPARE_AND_SET);
  writeByte(writer, expects | sets | timeFlag(atMs));
  writeLengthPrefixed(writer, key);
  if (expected.type === "value") writeLengthPrefixed(writer, expected.value);
  else writeVarint(writer, expected.modRevision);
  if (value !== null) writeLengthPrefixed(writer, value);
  if (atMs !== 0) writeVarint(writer, atMs);
}

/** Exact for puts and deletes, so that the usual operations are written without a copy. */
function encodedSize(operation: KvOperation): number {
  if (!("key" in operation)) return OTHER_BYTES;
  const keySize = 2 + lengthPrefixedSize(operation.key);
  switch (operation.type) {
    case "put": {
      const { lease = 0, atMs = 0 } = operation;
      const leaseSize = lease === 0 ? 0 : varintSize(lease);
      const timeSize = atMs === 0 ? 0 : varintSize(atMs);
      return keySize + lengthPrefixedSize(operation.value) + leaseSize +
        timeSize;
    }
    case "delete":
      return keySize + lengthPrefixedSize(operation.rangeEnd);
    case "compare_and_set":
      return keySize + 16;
  }
}
