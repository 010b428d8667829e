import { invariant, present } from "../../base/mod.ts";
import type { Index, RaftOperation, RaftStateMachine, SnapshotRestore } from "../../raft/mod.ts";
import {
  type ByteString,
  DIGEST_START,
  digestByteString,
  digestNumber,
  encodeMachineRefusal,
  type MachineRefusal,
} from "../../raft/node/mod.ts";
import { decode, encodeAccepted } from "./codec.ts";
import {
  KV_OPERATION,
  KV_RESULT,
  type KvComparison,
  type KvOperation,
  type KvOperationOf,
  type KvRange,
  type KvRecord,
  type KvResult,
  type KvStep,
  type KvStepResult,
} from "./operation.ts";
import { type KeySpan, mergeSorted } from "./sorted_keys.ts";
import { type KvChange, type KvLease, KvStore, recordBytes } from "./store.ts";

/** etcd's error texts. Clients compare them, so they must not change. */
export const REVISION_COMPACTED = "etcdserver: mvcc: required revision has been compacted";
export const REVISION_IN_FUTURE = "etcdserver: mvcc: required revision is a future revision";
const LEASE_NOT_FOUND = "etcdserver: requested lease not found";
const LEASE_EXISTS = "etcdserver: lease already exists";
const LEASE_TTL_TOO_LARGE = "etcdserver: too large lease TTL";
const TOO_MANY_STEPS = "etcdserver: too many operations in txn request";
const KEY_MISSING = "etcdserver: key is not provided";
const KEY_TWICE = "etcdserver: duplicate key given in txn request";

const DEFAULT_MAX_SIZE_BYTES = 1024 ** 3;
const DEFAULT_LIST_LIMIT = 1000;
/** How many comparisons, and steps in each list, a transaction may have; etcd's bound. */
const MAX_TRANSACTION_STEPS = 128;
/** How many keys a transaction may compare in all, which bounds the time that it takes. */
const MAX_COMPARED_KEYS = 10_000;
/** The size limit for the records in a result. The last record may exceed it. */
const MAX_RESULT_BYTES = 1024 * 1024;
/** The same for all that one operation returns, and for a list over HTTP. One last record may exceed it. */
export const MAX_RETURNED_BYTES = 2 * MAX_RESULT_BYTES;
/** The number of changes scanned per call of `changes`. The last revision is always completed. */
const MAX_SCANNED_CHANGES = 1024;
/** The size of the changes per call, not counting the last revision. This much is buffered for a stalled watcher. */
const MAX_CHANGES_BYTES = 64 * 1024;
/**
 * The most that one tick advances the lease clock. A tick's interval may have started this long before a grant that
 * precedes it in the log, so every lease is extended by this much.
 */
export const MAX_TICK_MS = 1000;
const MAX_LEASES = 10_000;
/** The maximum number of leases that one tick expires. The next tick continues. */
const MAX_EXPIRED_AT_ONCE = 100;
/** As in etcd. */
const MAX_LEASE_TTL_MS = 9_000_000_000_000;

const COMPARED_FIELDS = { version: "version", create_revision: "createRevision", mod_revision: "modRevision" } as const;

/** Part of a key-value store, in key order. */
export interface KvListing {
  readonly records: readonly KvRecord[];
  /** How many keys the range has in all. */
  readonly count: number;
  /** Whether there are more than were returned. */
  readonly more: boolean;
}

/** The matching changes of one revision. */
export interface KvRevision {
  readonly revision: number;
  readonly changes: KvChange[];
}

type KvChanges =
  /** This member no longer has the requested revision; `oldest` is the first that it has. */
  | { readonly type: "compacted"; readonly oldest: number }
  /** `through` is the last revision that the result covers. */
  | { readonly type: "changes"; readonly revisions: readonly KvRevision[]; readonly through: number };

/**
 * Makes an empty key-value store. Puts beyond `maxSizeBytes` are refused as "full"; deletes still work. The limit must
 * be equal on all members, so a function may depend only on replicated state.
 */
export function createKvMachine(
  { maxSizeBytes = DEFAULT_MAX_SIZE_BYTES }: { readonly maxSizeBytes?: number | (() => number) } = {},
): KvMachine {
  return new KvMachine(typeof maxSizeBytes === "number" ? () => maxSizeBytes : maxSizeBytes);
}

/** A replicated key-value store modelled on etcd. */
export class KvMachine implements RaftStateMachine {
  readonly #maxSizeBytes: () => number;
  #store = new KvStore();
  #applied: Index = 0;

  constructor(maxSizeBytes: () => number) {
    this.#maxSizeBytes = maxSizeBytes;
  }

  get(key: ByteString): KvRecord | null {
    return this.#store.get(key);
  }

  /** A `limit` of 0 only counts. */
  list(range: KvRange, options?: { readonly limit?: number; readonly maxBytes?: number }): KvListing {
    return present(this.listAt(range, this.revision(), options), "the current revision");
  }

  /** Lists a range at a revision, by undoing the later changes; null if this member's history no longer reaches it. */
  listAt(range: KvRange, revision: number, { limit = DEFAULT_LIST_LIMIT, maxBytes = Infinity } = {}): KvListing | null {
    const { history, keys } = this.#store;
    if (revision < history.floor) return null;
    const span = spanOf(range);
    let count = keys.count(span);
    const old = new Map<ByteString, KvRecord | null>();
    for (const { after: { key }, before } of history.after(revision)) {
      if (old.has(key) || !isInSpan(key, span)) continue;
      old.set(key, before);
      count += (before ? 1 : 0) - (this.get(key) ? 1 : 0);
    }
    const records: KvRecord[] = [];
    let bytes = 0;
    for (const key of mergeSorted(keys.keys(span), [...old.keys()].sort())) {
      if (records.length >= limit || bytes >= maxBytes) break;
      const record = old.has(key) ? old.get(key) : this.get(key);
      if (!record) continue;
      records.push(record);
      bytes += recordBytes(record);
    }
    return { records, count, more: records.length < count };
  }

  /** The next changes of a range after a revision, from this member's history. No revision is split. */
  changes({ after, ...range }: KvRange & { readonly after: number }): KvChanges {
    const { history } = this.#store;
    if (after < history.floor) return { type: "compacted", oldest: this.oldestRevision() };
    const span = spanOf(range);
    const revisions: KvRevision[] = [];
    let through = after;
    let scanned = 0;
    let bytes = 0;
    for (const change of history.after(after)) {
      const { key, modRevision } = change.after;
      if (modRevision > through && (scanned >= MAX_SCANNED_CHANGES || bytes >= MAX_CHANGES_BYTES)) {
        return { type: "changes", revisions, through };
      }
      through = modRevision;
      scanned += 1;
      if (!isInSpan(key, span)) continue;
      bytes += recordBytes(change.after) + (change.before ? recordBytes(change.before) : 0);
      const last = revisions.at(-1);
      if (last?.revision === modRevision) last.changes.push(change);
      else revisions.push({ revision: modRevision, changes: [change] });
    }
    return { type: "changes", revisions, through: Math.max(after, this.revision()) };
  }

  /** The oldest revision in this member's history. */
  oldestRevision(): number {
    return this.#store.history.floor + 1;
  }

  lease(id: number): Readonly<KvLease> | null {
    return this.#store.leases.get(id) ?? null;
  }

  /** A lease's guaranteed remaining TTL; 0 if it does not exist. */
  remainingMs(id: number): number {
    return Math.max(0, (this.lease(id)?.deadlineMs ?? 0) - this.clockMs() - MAX_TICK_MS);
  }

  leaseIds(): number[] {
    return [...this.#store.leases.keys()].sort((a, b) => a - b);
  }

  leaseCount(): number {
    return this.#store.leases.size;
  }

  clockMs(): number {
    return this.#store.clockMs;
  }

  revision(): number {
    return this.#store.revision;
  }

  /** The number of keys. */
  size(): number {
    return this.#store.keys.size;
  }

  /** What `maxSizeBytes` limits. */
  sizeBytes(): number {
    return this.#store.sizeBytes;
  }

  /** A checksum of the state without its history, for comparison with other members. It reads every key. */
  digest(): number {
    const { revision, compacted, clockMs, leases } = this.#store;
    let digest = [revision, compacted, clockMs].reduce(digestNumber, DIGEST_START);
    for (const { id, ttlMs, deadlineMs } of [...leases.values()].sort((a, b) => a.id - b.id)) {
      digest = [id, ttlMs, deadlineMs].reduce(digestNumber, digest);
    }
    for (const record of this.#store.records({ start: "", end: null })) {
      const { key, value, createRevision, modRevision, version, lease, createdAtMs, updatedAtMs } = record;
      digest = digestByteString(digestByteString(digest, key), value);
      digest = [createRevision, modRevision, version, lease, createdAtMs, updatedAtMs].reduce(digestNumber, digest);
    }
    return digest;
  }

  getLastAppliedIndex(): Index {
    return this.#applied;
  }

  createSnapshot(_index: Index): Iterable<Uint8Array> {
    const pieces = this.#store.snapshot();
    pieces.next();
    return pieces;
  }

  restoreFromSnapshot(index: Index): SnapshotRestore {
    return KvStore.restore((store) => {
      this.#store = store;
      this.#applied = index;
    });
  }

  applyOperation({ data }: RaftOperation, index: Index): Uint8Array {
    invariant(index > this.#applied, "an operation is applied out of order");
    const operation = decode(KV_OPERATION, data);
    const result = operation ? this.#apply(operation) : refusal("malformed", "These bytes are no key-value operation");
    this.#applied = index;
    return result.type === "refused"
      ? encodeMachineRefusal(result.reason, result.message)
      : encodeAccepted(KV_RESULT, result);
  }

  #apply(operation: KvOperation): KvResult {
    const next = this.revision() + 1;
    switch (operation.type) {
      case "put":
        return this.#refuseSet(operation) ?? this.#refuseLeases([operation]) ??
          this.#put(operation, next, operation.atMs);
      case "delete":
        return this.#refuseResult([operation]) ?? this.#delete(operation, next);
      case "compare_and_set":
        return this.#refuseSet(operation) ?? this.#compareAndSet(operation, next);
      case "transaction":
        return this.#transact(operation, next);
      case "lease_grant":
        return this.#grant(operation);
      case "lease_renew":
      case "lease_revoke": {
        const lease = this.#store.leases.get(operation.id);
        if (!lease) return refusal("invalid", LEASE_NOT_FOUND);
        if (operation.type === "lease_renew") return this.#renew(lease);
        this.#revoke(lease);
        return { type: "lease", revision: this.revision(), ttlMs: 0 };
      }
      case "tick":
        if (operation.fromMs === this.clockMs()) this.#tick(operation.byMs);
        return { type: "clock", revision: this.revision(), clockMs: this.clockMs() };
      case "compact":
        return this.#compact(operation.revision);
      case "load":
        this.#store.load(operation.records, operation.revision);
        return { type: "compact", revision: this.revision() };
    }
  }

  #refuseSet({ key, value }: KvOperationOf<"put" | "compare_and_set">): MachineRefusal | null {
    if (key === "") return refusal("invalid", "A key must not be empty");
    return value === null ? null : this.#refuseGrowth([{ key, value }]);
  }

  /** Refuses puts that would grow the store beyond its limit. */
  #refuseGrowth(puts: readonly Pick<KvRecord, "key" | "value">[]): MachineRefusal | null {
    let added = 0;
    for (const put of puts) {
      const before = this.get(put.key);
      added += recordBytes(put) - (before ? recordBytes(before) : 0);
    }
    const limit = this.#maxSizeBytes();
    if (added <= 0 || this.sizeBytes() + added <= limit) return null;
    return refusal("full", `The store is full: ${limit} bytes are allowed; delete keys or raise the quota`);
  }

  #refuseLeases(puts: readonly KvOperationOf<"put">[]): MachineRefusal | null {
    return puts.some(({ lease }) => lease && !this.lease(lease)) ? refusal("invalid", LEASE_NOT_FOUND) : null;
  }

  #put(
    { key, value, lease = 0, returnPrevious }: KvOperationOf<"put">,
    revision: number,
    atMs = 0,
  ): KvResult & KvStepResult {
    const before = this.#store.put(key, value, revision, lease, atMs);
    return { type: "put", revision, previous: returnPrevious ? before : null };
  }

  #delete(operation: KvOperationOf<"delete">, next: number): KvResult & KvStepResult {
    const records = this.#store.delete(spanOf(operation), next);
    const previous = operation.returnPrevious ? records : [];
    return { type: "delete", revision: this.revision(), deleted: records.length, previous };
  }

  #compareAndSet({ key, value, expected, atMs = 0 }: KvOperationOf<"compare_and_set">, next: number): KvResult {
    const before = this.get(key);
    const succeeded = expected.type === "value"
      ? before?.value === expected.value
      : (before?.modRevision ?? 0) === expected.modRevision;
    if (succeeded && value === null) this.#store.delete(spanOfKey(key), next);
    if (succeeded && value !== null) this.#store.put(key, value, next, before?.lease ?? 0, atMs);
    return { type: "compare_and_set", revision: this.revision(), succeeded, current: succeeded ? null : before };
  }

  #transact(transaction: KvOperationOf<"transaction">, next: number): KvResult {
    const { comparisons, success, failure, atMs } = transaction;
    const store = this.#store;
    const problem = validateTransaction(transaction);
    if (problem) return refusal("invalid", problem);
    const compared = comparisons.reduce(
      (sum, range) => sum + (range.rangeEnd === "" ? 1 : store.keys.count(spanOf(range))),
      0,
    );
    if (compared > MAX_COMPARED_KEYS) {
      return refusal("invalid", `A transaction compares ${MAX_COMPARED_KEYS} keys at most; name smaller ranges`);
    }
    const succeeded = comparisons.every((comparison) => {
      const records = [...store.records(spanOf(comparison))];
      return records.length === 0 ? holds(comparison, null) : records.every((record) => holds(comparison, record));
    });
    const steps = succeeded ? success : failure;
    const puts = steps.filter((step) => step.type === "put");
    const refused = this.#refuseLeases(puts) ?? this.#refuseGrowth(puts) ?? this.#refuseResult(steps);
    if (refused) return refused;
    const answers = steps.map((step): KvStepResult => {
      if (step.type === "put") return this.#put(step, next, atMs);
      if (step.type === "delete") return this.#delete(step, next);
      const span = spanOf(step);
      return {
        type: "range",
        revision: store.revision,
        count: store.keys.count(span),
        records: firstRecords(store.records(span), step.limit),
      };
    });
    return { type: "transaction", revision: store.revision, succeeded, answers };
  }

  /** Every member makes the result, so one that would be too large is refused before anything has changed. */
  #refuseResult(steps: KvOperationOf<"transaction">["success"]): KvResult | null {
    let bytes = 0;
    for (const step of steps) {
      if (step.type !== "range" && !step.returnPrevious) continue;
      const span = step.type === "put" ? spanOfKey(step.key) : spanOf(step);
      const stored = this.#store.records(span);
      const earlier = steps.slice(0, steps.indexOf(step)).filter((one) => one.type === "put");
      for (const records of [step.type === "range" ? firstRecords(stored, step.limit) : stored, earlier]) {
        for (const { key, value } of records) {
          if (!isInSpan(key, span)) continue;
          if (bytes > MAX_RETURNED_BYTES) {
            return refusal("invalid", "The result would exceed 2 MB; ask for fewer keys or previous values at once");
          }
          bytes += key.length + value.length;
        }
      }
    }
    return null;
  }

  #grant({ id, ttlMs }: KvOperationOf<"lease_grant">): KvResult {
    const { leases } = this.#store;
    if (id === 0) return refusal("invalid", "A lease's number is from 1");
    if (leases.has(id)) return refusal("invalid", LEASE_EXISTS);
    if (ttlMs > MAX_LEASE_TTL_MS) return refusal("invalid", LEASE_TTL_TOO_LARGE);
    if (leases.size >= MAX_LEASES) {
      return refusal(
        "full",
        `There are ${MAX_LEASES} leases, and no more are allowed; revoke some, or put more keys on one`,
      );
    }
    const lease: KvLease = { id, ttlMs, deadlineMs: 0, keys: new Set() };
    leases.set(id, lease);
    return this.#renew(lease);
  }

  #renew(lease: KvLease): KvResult {
    lease.deadlineMs = this.clockMs() + lease.ttlMs + MAX_TICK_MS;
    return { type: "lease", revision: this.revision(), ttlMs: lease.ttlMs };
  }

  /** Deletes a lease and its keys: in one revision, as in etcd, and sorted, because watchers see this order. */
  #revoke({ id, keys }: KvLease): void {
    this.#store.leases.delete(id);
    const next = this.revision() + 1;
    for (const key of [...keys].sort()) this.#store.delete(spanOfKey(key), next);
  }

  #tick(byMs: number): void {
    const store = this.#store;
    store.clockMs += Math.min(byMs, MAX_TICK_MS);
    const expired = [...store.leases.values()].filter(({ deadlineMs }) => deadlineMs <= store.clockMs).sort((a, b) =>
      a.deadlineMs - b.deadlineMs || a.id - b.id
    );
    for (const lease of expired.slice(0, MAX_EXPIRED_AT_ONCE)) this.#revoke(lease);
  }

  #compact(revision: number): KvResult {
    const store = this.#store;
    if (revision <= store.compacted) return refusal("out_of_range", REVISION_COMPACTED);
    if (revision > store.revision) return refusal("out_of_range", REVISION_IN_FUTURE);
    store.compacted = revision;
    store.history.forget(revision);
    return { type: "compact", revision: store.revision };
  }
}

function refusal(reason: MachineRefusal["reason"], message: string): MachineRefusal {
  return { type: "refused", reason, message };
}

function spanOfKey(key: ByteString): KeySpan {
  return { start: key, end: key + "\0" };
}

function spanOf({ key, rangeEnd }: KvRange): KeySpan {
  return rangeEnd === "" ? spanOfKey(key) : { start: key, end: rangeEnd === "\0" ? null : rangeEnd };
}

function isInSpan(key: ByteString, { start, end }: KeySpan): boolean {
  return key >= start && (end === null || key < end);
}

/** As many records as fit into a result. */
function firstRecords(records: Iterable<KvRecord>, limit: number): KvRecord[] {
  const first: KvRecord[] = [];
  let bytes = 0;
  for (const record of records) {
    if (first.length >= limit || bytes >= MAX_RESULT_BYTES) break;
    bytes += recordBytes(record);
    first.push(record);
  }
  return first;
}

/** The checks that do not need the store. Returns etcd's error text, or null. */
function validateTransaction({ comparisons, success, failure }: KvOperationOf<"transaction">): string | null {
  const lists = [comparisons, success, failure];
  if (lists.some(({ length }) => length > MAX_TRANSACTION_STEPS)) return TOO_MANY_STEPS;
  if (lists.flat().some((one) => one.key === "" && !("rangeEnd" in one && one.rangeEnd))) return KEY_MISSING;
  return [success, failure].some(changesTwice) ? KEY_TWICE : null;
}

/** Whether the steps put a key twice, or both put and delete it. Neither is allowed within one revision. */
function changesTwice(steps: readonly KvStep[]): boolean {
  const keys = steps.flatMap((step) => step.type === "put" ? [step.key] : []);
  return new Set(keys).size < keys.length ||
    steps.some((step) => step.type === "delete" && keys.some((key) => isInSpan(key, spanOf(step))));
}

function holds({ relation, operand }: KvComparison, record: KvRecord | null): boolean {
  const [left, right] = operand.type === "value"
    ? [record?.value, operand.value]
    : [record?.[COMPARED_FIELDS[operand.type]] ?? 0, operand.number];
  if (left === undefined) return false;
  return { equal: left === right, not_equal: left !== right, greater: left > right, less: left < right }[relation];
}
