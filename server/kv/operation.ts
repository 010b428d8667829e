/**
 * The operations of the key-value store and their results, as they are stored in the Raft log.
 *
 * @module
 */
import type { ByteString, MachineRefusal } from "../../raft/node/mod.ts";
import {
  BOOLEAN,
  BYTE_STRING,
  decodeResult,
  encode,
  listOf,
  nullable,
  NUMBER,
  OPTIONAL_NUMBER,
  struct,
  union,
  type ValueOf,
} from "./codec.ts";

/** A key range, as in etcd. */
export interface KvRange {
  /** The key, or the first one. */
  readonly key: ByteString;
  /** Empty: `key` alone. `"\0"`: every key from `key` on. Else the first key that is left out. */
  readonly rangeEnd: ByteString;
}

/** An immutable key with its value and metadata. */
export type KvRecord = ValueOf<typeof KV_RECORD>;
export const KV_RECORD = struct({
  key: BYTE_STRING,
  value: BYTE_STRING,
  /** The revision of the key's latest creation. */
  createRevision: NUMBER,
  modRevision: NUMBER,
  /** The number of puts since the creation, starting at 1. */
  version: NUMBER,
  /** Unix times by the proposer's clock; 0 if unknown. */
  createdAtMs: NUMBER,
  updatedAtMs: NUMBER,
});

/** The condition of a compare-and-set. */
export type KvExpectation = ValueOf<typeof EXPECTATION>;
const EXPECTATION = union({
  /** The key was last modified at this revision; 0 means that it does not exist. */
  mod_revision: { modRevision: NUMBER },
  /** The key exists and has this value. */
  value: { value: BYTE_STRING },
});

export type KvOperation = ValueOf<typeof KV_OPERATION>;
export const KV_OPERATION = union({
  put: {
    key: BYTE_STRING,
    value: BYTE_STRING,
    returnPrevious: BOOLEAN,
    /** The request's Unix time by the proposer's clock. It only sets the record's timestamps. */
    atMs: OPTIONAL_NUMBER,
  },
  delete: { key: BYTE_STRING },
  delete_all: {},
  /** Sets a key if it is as expected; a value of null deletes it. */
  compare_and_set: { key: BYTE_STRING, expected: EXPECTATION, value: nullable(BYTE_STRING), atMs: OPTIONAL_NUMBER },
  /** Discards the history up to a revision, on all members. */
  compact: { revision: NUMBER },
  /** Adds the keys of a backup as they were, unless they exist. The history then begins after `revision`. */
  load: { revision: NUMBER, records: listOf(KV_RECORD) },
});

export type KvOperationOf<T> = Extract<KvOperation, { type: T }>;

/** Each result has the store's revision afterwards. */
export type KvResult = ValueOf<typeof KV_RESULT> | MachineRefusal;
export const KV_RESULT = union({
  /** `previous` only if it was requested. */
  put: { revision: NUMBER, previous: nullable(KV_RECORD) },
  delete: { revision: NUMBER, deleted: NUMBER },
  /** `current` is the record that was not as expected. */
  compare_and_set: { revision: NUMBER, succeeded: BOOLEAN, current: nullable(KV_RECORD) },
  compact: { revision: NUMBER },
});

export function encodeKvOperation(operation: KvOperation): Uint8Array {
  return encode(KV_OPERATION, operation);
}

/** @throws {RangeError} If the bytes are not a key-value result. */
export function decodeKvResult(data: Uint8Array): KvResult {
  return decodeResult(KV_RESULT, data);
}

/** The range of the keys with a prefix; all keys for an empty one. */
export function prefixRange(prefix: ByteString): KvRange {
  let length = prefix.length;
  while (length > 0 && prefix.charCodeAt(length - 1) === 0xff) length -= 1;
  if (length === 0) return { key: prefix, rangeEnd: "\0" };
  const last = String.fromCharCode(prefix.charCodeAt(length - 1) + 1);
  return { key: prefix, rangeEnd: prefix.slice(0, length - 1) + last };
}
