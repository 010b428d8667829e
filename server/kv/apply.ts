import { type ByteString, encodeMachineRefusal } from "../../raft/node/mod.ts";
import type {
  KvCompareAndSet,
  KvComparison,
  KvDelete,
  KvExpectation,
  KvLeaseChange,
  KvLeaseGrant,
  KvOperation,
  KvPut,
  KvRange,
  KvRangeRead,
  KvRelation,
  KvStep,
  KvTick,
  KvTransaction,
} from "./operation.ts";
import {
  encodeKvResult,
  type KvDeleteResult,
  type KvRangeResult,
  type KvRecord,
  type KvStepResult,
} from "./result.ts";
import {
  deleteSpan,
  type KvLease,
  type KvState,
  MAX_LEASE_TTL_MS,
  MAX_LEASES,
  moveKeyToLease,
  putRecord,
  recordBytes,
  recordOf,
  spanOf,
  startLease,
  tickLeases,
} from "./store.ts";

/** etcd's error text. Clients compare it, so it must not change. */
export const REVISION_COMPACTED =
  "etcdserver: mvcc: required revision has been compacted";
/** etcd's error text. Clients compare it, so it must not change. */
export const REVISION_IN_FUTURE =
  "etcdserver: mvcc: required revision is a future revision";
/** How many comparisons, and steps in each list, a transaction may have; etcd's bound. */
const MAX_TRANSACTION_STEPS = 128;

/** How many keys a transaction may compare in all, which bounds the time that it takes. */
const MAX_COMPARED_KEYS = 10_000;
/** etcd's error texts. Clients compare them, so they must not change. */
const LEASE_NOT_FOUND = "etcdserver: requested lease not found";
const LEASE_EXISTS = "etcdserver: lease already exists";
const LEASE_TTL_TOO_LARGE = "etcdserver: too large lease TTL";
/** The size limit for the records in a result. The last record may exceed it. */
const MAX_RESULT_BYTES = 1024 * 1024;

/**
 * Applies a key-value operation.
 *
 * @param state The store.
 * @param operation The operation; null if its bytes were malformed.
 * @param maxSizeBytes The store's size limit.
 * @returns The encoded result.
 */
export function applyKvOperation(
  state: KvState,
  operation: KvOperation | null,
  maxSizeBytes: number,
): Uint8Array {
  if (operation === null) {
    return encodeMachineRefusal(
      "malformed",
      "These bytes are no key-value operation",
    );
  }
  switch (operation.type) {
    case "put":
    case "compare_and_set":
      return applySet(state, operation, maxSizeBytes);
    case "delete":
      return encodeKvResult(deleteKeys(state, operation, state.revision + 1));
    case "transaction":
      return applyKvTransaction(state, operation, maxSizeBytes);
    case "compact":
      return compact(state, operation.revision);
    default:
      return applyLeaseOperation(state, operation);
  }
}

function applySet(
  state: KvState,
  operation: KvPut | KvCompareAndSet,
  maxSizeBytes: number,
): Uint8Array {
  const { key, value } = operation;
  if (key === "") {
    return encodeMachineRefusal("invalid", "A key must not be empty");
  }
  const before = state.records.get(key) ?? null;
  const added = value === null ? 0 : addedBytes(key, value, before);
  if (added > 0 && state.sizeBytes + added > maxSizeBytes) {
    return refuseFull(maxSizeBytes);
  }
  return operation.type === "put"
    ? put(state, operation, before)
    : compareAndSet(state, operation, before);
}

function compact(state: KvState, compacted: number): Uint8Array {
  const { revision } = state;
  if (compacted <= state.compacted) {
    return encodeMachineRefusal("out_of_range", REVISION_COMPACTED);
  }
  if (compacted > revision) {
    return encodeMachineRefusal("out_of_range", REVISION_IN_FUTURE);
  }
  state.compacted = compacted;
  state.history.forget(compacted);
  return encodeKvResult({ type: "compact", revision });
}

/** The refusal of a write that would exceed the size limit. */
function refuseFull(maxSizeBytes: number): Uint8Array {
  return encodeMachineRefusal(
    "full",
    `The store is full: ${maxSizeBytes} bytes are allowed; delete keys or raise the quota`,
  );
}

function put(
  state: KvState,
  operation: KvPut,
  before: KvRecord | null,
): Uint8Array {
  const { key, value, lease = 0, atMs = 0 } = operation;
  if (lease !== 0 && !state.leases.byId.has(lease)) {
    return encodeMachineRefusal("invalid", LEASE_NOT_FOUND);
  }
  const revision = state.revision + 1;
  setKey(state, key, value, before, { revision, lease, atMs });
  const previous = operation.returnPrevious ? before : null;
  return encodeKvResult({ type: "put", revision, previous });
}

function compareAndSet(
  state: KvState,
  operation: KvCompareAndSet,
  before: KvRecord | null,
): Uint8Array {
  const { key, value, atMs = 0 } = operation;
  const succeeded = isAsExpected(operation.expected, before);
  const next = state.revision + 1;
  if (succeeded && value !== null) {
    const lease = before?.lease ?? 0;
    setKey(state, key, value, before, { revision: next, lease, atMs });
  }
  if (succeeded && value === null && before !== null) {
    deleteKeys(state, deletionOf(key), next);
  }
  const { revision } = state;
  const current = succeeded ? null : before;
  return encodeKvResult({
    type: "compare_and_set",
    revision,
    succeeded,
    current,
  });
}

function deletionOf(key: ByteString): KvDelete {
  return { type: "delete", key, rangeEnd: "", returnPrevious: false };
}

function isAsExpected(
  expected: KvExpectation,
  record: KvRecord | null,
): boolean {
  return expected.type === "value"
    ? record?.value === expected.value
    : (record?.modRevision ?? 0) === expected.modRevision;
}

/**
 * Applies a transaction atomically.
 *
 * @param state The store.
 * @param transaction The transaction.
 * @param maxSizeBytes The store's size limit.
 * @returns The encoded result.
 */
function applyKvTransaction(
  state: KvState,
  transaction: KvTransaction,
  maxSizeBytes: number,
): Uint8Array {
  const { comparisons, success, failure, atMs = 0 } = transaction;
  const fault = validateTransaction(transaction);
  if (fault !== null) return encodeMachineRefusal("invalid", fault);
  if (comparedKeys(state, comparisons) > MAX_COMPARED_KEYS) {
    return encodeMachineRefusal(
      "invalid",
      `A transaction compares ${MAX_COMPARED_KEYS} keys at most; name smaller ranges`,
    );
  }
  const succeeded = comparisons.every((one) => holds(state, one));
  const steps = succeeded ? success : failure;
  if (steps.some((step) => hasUnknownLease(state, step))) {
    return encodeMachineRefusal("invalid", LEASE_NOT_FOUND);
  }
  const added = addedBySteps(state, steps);
  if (added > 0 && state.sizeBytes + added > maxSizeBytes) {
    return encodeMachineRefusal(
      "full",
      `The store is full: ${maxSizeBytes} bytes are allowed; delete keys or raise the quota`,
    );
  }
  const next = state.revision + 1;
  const answers = steps.map((step) => applyStep(state, step, next, atMs));
  const { revision } = state;
  return encodeKvResult({ type: "transaction", revision, succeeded, answers });
}

/** Validates a transaction without reading the store. Returns etcd's error text, which clients compare, or null. */
function validateTransaction(
  { comparisons, success, failure }: KvTransaction,
): string | null {
  const lengths = [comparisons, success, failure].map(({ length }) => length);
  if (lengths.some((length) => length > MAX_TRANSACTION_STEPS)) {
    return "etcdserver: too many operations in txn request";
  }
  const all = [...comparisons, ...success, ...failure];
  if (
    all.some((one) => one.key === "" && !("rangeEnd" in one && one.rangeEnd))
  ) {
    return "etcdserver: key is not provided";
  }
  return [success, failure].some(changesTwice)
    ? "etcdserver: duplicate key given in txn request"
    : null;
}

/** Whether the steps put a key twice, or both put and delete it. One revision allows neither. */
function changesTwice(steps: readonly KvStep[]): boolean {
  const keys = steps.flatMap((step) => step.type === "put" ? [step.key] : []);
  if (new Set(keys).size < keys.length) return true;
  return steps.some((step) =>
    step.type === "delete" && keys.some((key) => isInRange(key, step))
  );
}

function comparedKeys(
  state: KvState,
  comparisons: readonly KvComparison[],
): number {
  let keys = 0;
  for (const comparison of comparisons) {
    keys += comparison.rangeEnd === ""
      ? 1
      : state.keys.count(spanOf(comparison));
  }
  return keys;
}

function isInRange(key: ByteString, range: KvRange): boolean {
  const { start, end } = spanOf(range);
  return key >= start && (end === null || key < end);
}

function holds(state: KvState, comparison: KvComparison): boolean {
  if (comparison.rangeEnd === "") {
    return holdsFor(comparison, state.records.get(comparison.key) ?? null);
  }
  let isEmpty = true;
  for (const key of state.keys.keys(spanOf(comparison))) {
    if (!holdsFor(comparison, recordOf(state, key))) return false;
    isEmpty = false;
  }
  return !isEmpty || holdsFor(comparison, null);
}

function holdsFor(
  { relation, operand }: KvComparison,
  record: KvRecord | null,
): boolean {
  switch (operand.type) {
    case "value":
      return record !== null &&
        compareValues(relation, record.value, operand.value);
    case "version":
      return compareValues(relation, record?.version ?? 0, operand.number);
    case "create_revision":
      return compareValues(
        relation,
        record?.createRevision ?? 0,
        operand.number,
      );
    case "mod_revision":
      return compareValues(relation, record?.modRevision ?? 0, operand.number);
  }
}

function compareValues<T extends number | ByteString>(
  relation: KvRelation,
  left: T,
  right: T,
): boolean {
  switch (relation) {
    case "equal":
      return left === right;
    case "not_equal":
      return left !== right;
    case "greater":
      return left > right;
    case "less":
      return left < right;
  }
}

function hasUnknownLease(state: KvState, step: KvStep): boolean {
  if (step.type !== "put" || (step.lease ?? 0) === 0) return false;
  return !state.leases.byId.has(step.lease ?? 0);
}

/** By how much the puts grow the store; deletes are ignored. */
function addedBySteps(state: KvState, steps: readonly KvStep[]): number {
  let added = 0;
  for (const step of steps) {
    if (step.type !== "put") continue;
    const before = state.records.get(step.key) ?? null;
    added += addedBytes(step.key, step.value, before);
  }
  return added;
}

function applyStep(
  state: KvState,
  step: KvStep,
  next: number,
  atMs: number,
): KvStepResult {
  switch (step.type) {
    case "put":
      return putInTransaction(state, step, next, atMs);
    case "delete":
      return deleteKeys(state, step, next);
    case "range":
      return read(state, step);
  }
}

function putInTransaction(
  state: KvState,
  { key, value, lease = 0, returnPrevious }: KvPut,
  revision: number,
  atMs: number,
): KvStepResult {
  const before = state.records.get(key) ?? null;
  setKey(state, key, value, before, { revision, lease, atMs });
  const previous = returnPrevious ? before : null;
  return { type: "put", revision, previous };
}

function read(state: KvState, range: KvRangeRead): KvRangeResult {
  const span = spanOf(range);
  const records: KvRecord[] = [];
  let bytes = 0;
  for (const key of state.keys.keys(span)) {
    if (records.length >= range.limit || bytes >= MAX_RESULT_BYTES) break;
    const record = recordOf(state, key);
    bytes += recordBytes(key, record.value);
    records.push(record);
  }
  const { revision } = state;
  return { type: "range", revision, count: state.keys.count(span), records };
}

/**
 * Applies a lease operation.
 *
 * @param state The store.
 * @param operation The operation.
 * @returns The encoded result.
 */
function applyLeaseOperation(
  state: KvState,
  operation: KvLeaseGrant | KvLeaseChange | KvTick,
): Uint8Array {
  switch (operation.type) {
    case "lease_grant":
      return grant(state, operation);
    case "tick":
      return tick(state, operation);
    case "lease_renew":
    case "lease_revoke":
      return change(state, operation);
  }
}

function grant(state: KvState, { id, ttlMs }: KvLeaseGrant): Uint8Array {
  const { leases, revision } = state;
  if (id === 0) {
    return encodeMachineRefusal("invalid", "A lease's number is from 1");
  }
  if (leases.byId.has(id)) return encodeMachineRefusal("invalid", LEASE_EXISTS);
  if (ttlMs > MAX_LEASE_TTL_MS) {
    return encodeMachineRefusal("invalid", LEASE_TTL_TOO_LARGE);
  }
  if (leases.byId.size >= MAX_LEASES) {
    return encodeMachineRefusal(
      "full",
      `There are ${MAX_LEASES} leases, and no more are allowed; revoke some, or put more keys on one`,
    );
  }
  startLease(leases, id, ttlMs);
  return encodeKvResult({ type: "lease", revision, ttlMs });
}

function change(state: KvState, { type, id }: KvLeaseChange): Uint8Array {
  const lease = state.leases.byId.get(id);
  if (!lease) return encodeMachineRefusal("invalid", LEASE_NOT_FOUND);
  if (type === "lease_revoke") endLease(state, lease);
  else startLease(state.leases, id, lease.ttlMs);
  const ttlMs = type === "lease_revoke" ? 0 : lease.ttlMs;
  return encodeKvResult({ type: "lease", revision: state.revision, ttlMs });
}

function tick(state: KvState, { fromMs, byMs }: KvTick): Uint8Array {
  const { leases } = state;
  for (const lease of tickLeases(leases, fromMs, byMs)) endLease(state, lease);
  const { revision } = state;
  return encodeKvResult({ type: "clock", revision, clockMs: leases.clockMs });
}

/** Deletes a lease and its keys: in one revision, as in etcd, and sorted, because watchers see this order. */
function endLease(state: KvState, { id, keys }: KvLease): void {
  state.leases.byId.delete(id);
  const next = state.revision + 1;
  for (const key of [...keys].sort()) {
    const one = { type: "delete", key, rangeEnd: "" } as const;
    deleteKeys(state, { ...one, returnPrevious: false }, next);
  }
}

/**
 * Returns by how much a put grows the store.
 *
 * @param key Its key.
 * @param value The value.
 * @param before The replaced record, or null.
 * @returns The bytes; negative if the store shrinks.
 */
function addedBytes(
  key: ByteString,
  value: ByteString,
  before: KvRecord | null,
): number {
  if (before === null) return recordBytes(key, value);
  return value.length - before.value.length;
}

/** The metadata of a put. */
interface KvPutMeta {
  /** The revision of the put. */
  readonly revision: number;
  /** The id of an existing lease to attach the key to; 0 for none. */
  readonly lease: number;
  /** The time of the request; 0 if unknown. */
  readonly atMs: number;
}

/**
 * Sets a key.
 *
 * @param state The store.
 * @param key The key.
 * @param value Its new value.
 * @param before The replaced record, or null.
 * @param setting The revision, lease and time.
 */
function setKey(
  state: KvState,
  key: ByteString,
  value: ByteString,
  before: KvRecord | null,
  { revision, lease, atMs }: KvPutMeta,
): void {
  state.revision = revision;
  const record: KvRecord = {
    // Reuse the key string that the index and the map already hold, to save memory.
    key: before?.key ?? key,
    value,
    createRevision: before?.createRevision ?? revision,
    modRevision: revision,
    version: (before?.version ?? 0) + 1,
    lease,
    createdAtMs: before?.createdAtMs ?? atMs,
    updatedAtMs: atMs,
  };
  putRecord(state, record, before);
  state.history.note(record, before);
  const former = before?.lease ?? 0;
  if (lease !== former) moveKeyToLease(state.leases, record.key, former, lease);
}

function tombstoneOf(key: ByteString, modRevision: number): KvRecord {
  return {
    key,
    value: "",
    createRevision: 0,
    modRevision,
    version: 0,
    lease: 0,
    createdAtMs: 0,
    updatedAtMs: 0,
  };
}

/**
 * Deletes a range.
 *
 * @param state The store.
 * @param operation The range, and whether to return its records.
 * @param revision The revision of the delete; unused if no key matches.
 * @returns What was deleted.
 */
function deleteKeys(
  state: KvState,
  operation: KvDelete,
  revision: number,
): KvDeleteResult {
  const previous: KvRecord[] = [];
  let deleted = 0;
  let previousBytes = 0;
  deleteSpan(state, spanOf(operation), (record) => {
    deleted += 1;
    state.history.note(tombstoneOf(record.key, revision), record);
    if (record.lease !== 0) {
      moveKeyToLease(state.leases, record.key, record.lease, 0);
    }
    if (!operation.returnPrevious || previousBytes >= MAX_RESULT_BYTES) {
      return;
    }
    previousBytes += recordBytes(record.key, record.value);
    previous.push(record);
  });
  if (deleted > 0) state.revision = revision;
  return { type: "delete", revision: state.revision, deleted, previous };
}
