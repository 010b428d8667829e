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
  oneOf,
  OPTIONAL_NUMBER,
  type Struct,
  struct,
  union,
  type ValueOf,
} from "./codec.ts";

/** A key range, as in etcd. */
export type KvRange = Struct<typeof RANGE>;
const RANGE = {
  /** The key, or the first one. */
  key: BYTE_STRING,
  /** Empty: `key` alone. `"\0"`: every key from `key` on. Else the first key that is left out. */
  rangeEnd: BYTE_STRING,
};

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
  /** The attached lease; 0 for none. */
  lease: NUMBER,
  /** Unix times by the proposer's clock; 0 if unknown. */
  createdAtMs: NUMBER,
  updatedAtMs: NUMBER,
});

/** A condition on every key of a range. A missing key has version and revisions 0, and no value. */
export type KvComparison = ValueOf<typeof COMPARISON>;
export type KvRelation = KvComparison["relation"];
const COMPARISON = struct({
  ...RANGE,
  relation: oneOf(["equal", "greater", "less", "not_equal"]),
  operand: union({
    version: { number: NUMBER },
    create_revision: { number: NUMBER },
    mod_revision: { number: NUMBER },
    value: { value: BYTE_STRING },
  }),
});

/** The condition of a compare-and-set. */
export type KvExpectation = ValueOf<typeof EXPECTATION>;
const EXPECTATION = union({
  /** The key was last modified at this revision; 0 means that it does not exist. */
  mod_revision: { modRevision: NUMBER },
  /** The key exists and has this value. */
  value: { value: BYTE_STRING },
});

/** The writes that can stand alone or in a transaction. */
const WRITES = {
  put: {
    key: BYTE_STRING,
    value: BYTE_STRING,
    returnPrevious: BOOLEAN,
    /** An existing lease to attach the key to. */
    lease: OPTIONAL_NUMBER,
    /** The request's Unix time by the proposer's clock. It only sets the record's timestamps. */
    atMs: OPTIONAL_NUMBER,
  },
  delete: { ...RANGE, returnPrevious: BOOLEAN },
};

/** One step of a transaction. A range with a `limit` of 0 only counts. */
export type KvStep = ValueOf<typeof STEP>;
const STEP = union({ ...WRITES, range: { ...RANGE, limit: NUMBER } });

export type KvOperation = ValueOf<typeof KV_OPERATION>;
export const KV_OPERATION = union({
  ...WRITES,
  /** Sets a key if it is as expected; a value of null deletes it. */
  compare_and_set: { key: BYTE_STRING, expected: EXPECTATION, value: nullable(BYTE_STRING), atMs: OPTIONAL_NUMBER },
  /** Runs `success` if all comparisons hold, else `failure`, in one revision. `atMs` overrides that of the steps. */
  transaction: { comparisons: listOf(COMPARISON), success: listOf(STEP), failure: listOf(STEP), atMs: OPTIONAL_NUMBER },
  /** The id must be unused, and 1 or higher. */
  lease_grant: { id: NUMBER, ttlMs: NUMBER },
  lease_renew: { id: NUMBER },
  /** Also deletes the lease's keys. */
  lease_revoke: { id: NUMBER },
  /** Advances the lease clock if it still equals `fromMs`; by one second at most. */
  tick: { fromMs: NUMBER, byMs: NUMBER },
  /** Discards the history up to a revision, on all members. */
  compact: { revision: NUMBER },
  /** Adds the keys of a backup as they were, unless they exist. The history then begins after `revision`. */
  load: { revision: NUMBER, records: listOf(KV_RECORD) },
});

export type KvOperationOf<T> = Extract<KvOperation, { type: T }>;

/** Each result has the store's revision afterwards. Lists of records are in key order, and end after about 1 MiB. */
const WRITE_RESULTS = {
  /** `previous` only if it was requested, also for a delete. */
  put: { revision: NUMBER, previous: nullable(KV_RECORD) },
  delete: { revision: NUMBER, deleted: NUMBER, previous: listOf(KV_RECORD) },
};

export type KvStepResult = ValueOf<typeof STEP_RESULT>;
const STEP_RESULT = union({
  ...WRITE_RESULTS,
  /** `count` is the number of keys in the whole range. */
  range: { revision: NUMBER, count: NUMBER, records: listOf(KV_RECORD) },
});

export type KvResult = ValueOf<typeof KV_RESULT> | MachineRefusal;
export const KV_RESULT = union({
  ...WRITE_RESULTS,
  /** `current` is the record that was not as expected. */
  compare_and_set: { revision: NUMBER, succeeded: BOOLEAN, current: nullable(KV_RECORD) },
  transaction: { revision: NUMBER, succeeded: BOOLEAN, answers: listOf(STEP_RESULT) },
  /** `ttlMs` is 0 after a revocation. */
  lease: { revision: NUMBER, ttlMs: NUMBER },
  clock: { revision: NUMBER, clockMs: NUMBER },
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
