/**
 * The operations of the key-value store and their results, as they are stored in the Raft log.
 *
 * @module
 */
import {
  decodeIfValid,
  encodeAs,
  FLAG,
  type FormatValue,
  listOf,
  optional,
  recordOf,
  unionOf,
  VARINT,
} from "../../base/mod.ts";
import {
  ACCEPTED,
  BYTE_STRING,
  decodeMachineRefusal,
  encodeMachineRefusal,
  type MachineRefusal,
  unreadableResultError,
} from "../../raft/node/mod.ts";

/** An encoded result starts with one status byte. */
const RESULT_HEADER_BYTES = 1;

/** An immutable key with its value and metadata. */
export type KvRecord = FormatValue<typeof KV_RECORD>;
export const KV_RECORD = recordOf({
  key: BYTE_STRING,
  value: BYTE_STRING,
  /** The revision of the key's latest creation. */
  createRevision: VARINT,
  modRevision: VARINT,
  /** The number of puts since the creation, starting at 1. */
  version: VARINT,
  /** Unix times by the proposer's clock; 0 if unknown. */
  createdAtMs: VARINT,
  updatedAtMs: VARINT,
});

/** The condition of a compare-and-set. */
export type KvExpectation = FormatValue<typeof EXPECTATION>;
const EXPECTATION = unionOf({
  /** The key was last modified at this revision; 0 means that it does not exist. */
  mod_revision: { modRevision: VARINT },
  /** The key exists and has this value. */
  value: { value: BYTE_STRING },
});

/** A change of the store. Its encoding is persisted, so existing variants and fields must keep their order. */
export type KvOperation = FormatValue<typeof KV_OPERATION>;
export const KV_OPERATION = unionOf({
  put: {
    key: BYTE_STRING,
    value: BYTE_STRING,
    returnPrevious: FLAG,
    /** The request's Unix time by the proposer's clock. It only sets the record's timestamps. */
    atMs: optional(VARINT, undefined),
  },
  delete: { key: BYTE_STRING },
  delete_all: {},
  /** Sets a key if it is as expected; a value of null deletes it. */
  compare_and_set: {
    key: BYTE_STRING,
    expected: EXPECTATION,
    value: optional(BYTE_STRING, null),
    atMs: optional(VARINT, undefined),
  },
  /** Discards the history up to a revision, on all members. */
  compact: { revision: VARINT },
  /** Adds the keys of a backup as they were, unless they exist. The history then begins after `revision`. */
  load: { revision: VARINT, records: listOf(KV_RECORD) },
});

export type KvOperationOf<T> = Extract<KvOperation, { type: T }>;

/** The outcome of an operation. `revision` is the store's revision after it was applied. */
export type KvResult = FormatValue<typeof KV_RESULT> | MachineRefusal;
const KV_RESULT = unionOf({
  /** `previous` only if it was requested. */
  put: { revision: VARINT, previous: optional(KV_RECORD, null) },
  delete: { revision: VARINT, deleted: VARINT },
  /** `current` is the record that was not as expected. */
  compare_and_set: { revision: VARINT, succeeded: FLAG, current: optional(KV_RECORD, null) },
  compact: { revision: VARINT },
});

export function encodeKvOperation(operation: KvOperation): Uint8Array {
  return encodeAs(KV_OPERATION, operation);
}

/** Encodes a result. The first byte tells an accepted operation from a refused one. */
export function encodeKvResult(result: KvResult): Uint8Array {
  if (result.type === "refused") return encodeMachineRefusal(result.reason, result.message);
  const bytes = encodeAs(KV_RESULT, result, RESULT_HEADER_BYTES);
  bytes[0] = ACCEPTED;
  return bytes;
}

/** @throws {RangeError} If the bytes are not a key-value result. */
export function decodeKvResult(data: Uint8Array): KvResult {
  const result = decodeMachineRefusal(data) ?? decodeIfValid(KV_RESULT, data.subarray(RESULT_HEADER_BYTES));
  if (result === null) throw unreadableResultError();
  return result;
}
