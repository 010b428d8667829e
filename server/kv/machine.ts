/**
 * The state machine of the key-value store. Every member applies the same operations in the same order, so a result may
 * depend on nothing else: timestamps come with the operation, and an invalid one is refused instead of thrown.
 *
 * As in etcd, the store has one revision, which each operation that changes a key increments.
 *
 * @module
 */
import { decodeIfValid, invariant } from "../../base/mod.ts";
import type { Index, RaftOperation, RaftStateMachine, SnapshotRestore } from "../../raft/mod.ts";
import {
  type ByteString,
  DIGEST_START,
  digestByteString,
  digestNumber,
  type MachineRefusal,
} from "../../raft/node/mod.ts";
import {
  encodeKvResult,
  KV_OPERATION,
  type KvExpectation,
  type KvOperation,
  type KvOperationOf,
  type KvRecord,
  type KvResult,
} from "./operation.ts";
import { type KvChange, KvStore, recordBytes } from "./store.ts";

/** etcd's error texts. Clients compare them, so they must not change. */
const REVISION_COMPACTED = "etcdserver: mvcc: required revision has been compacted";
const REVISION_IN_FUTURE = "etcdserver: mvcc: required revision is a future revision";

const DEFAULT_MAX_SIZE_BYTES = 1024 ** 3;
const DEFAULT_LIST_LIMIT = 1000;
/** The number of changes scanned per call of `changes`. The last revision is always completed. */
const MAX_SCANNED_CHANGES = 1024;
/** The size of the changes per call, not counting the last revision. This much is buffered for a stalled watcher. */
const MAX_CHANGES_BYTES = 64 * 1024;

/** Part of a key-value store, in key order. */
interface KvListing {
  readonly records: readonly KvRecord[];
  /** How many keys have the prefix. */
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
 * Creates an empty key-value store. Puts beyond `maxSizeBytes` are refused as "full"; deletes still work. The limit
 * must be equal on all members, so a function may depend only on replicated state.
 */
export function createKvMachine(
  { maxSizeBytes = DEFAULT_MAX_SIZE_BYTES }: { readonly maxSizeBytes?: number | (() => number) } = {},
): KvMachine {
  return new KvMachine(typeof maxSizeBytes === "number" ? () => maxSizeBytes : maxSizeBytes);
}

/** A replicated key-value store modelled on etcd. */
export class KvMachine implements RaftStateMachine {
  #store = new KvStore();
  #applied: Index = 0;

  constructor(private readonly maxSizeBytes: () => number) {}

  get(key: ByteString): KvRecord | null {
    return this.#store.records.get(key);
  }

  /** Lists the keys with a prefix. A `limit` of 0 only counts. */
  list(prefix: ByteString, { limit = DEFAULT_LIST_LIMIT, maxBytes = Infinity } = {}): KvListing {
    const count = this.#store.records.count(prefix);
    const records: KvRecord[] = [];
    let bytes = 0;
    for (const record of this.#store.records.withPrefix(prefix)) {
      if (records.length >= limit || bytes >= maxBytes) break;
      records.push(record);
      bytes += recordBytes(record);
    }
    return { records, count, more: records.length < count };
  }

  /** Returns a point-in-time view of all records, which later operations do not affect. */
  capture(): Iterable<KvRecord> {
    return this.#store.records.capture();
  }

  /**
   * Returns the next batch of changes to the watched keys after the revision `after`, from this member's history. A
   * batch ends only between revisions, because watchers resume by revision. It may be empty although more changes
   * follow, so call again with `through` until that reaches the store's revision.
   */
  changes(after: number, isWatched: (key: ByteString) => boolean): KvChanges {
    const { history } = this.#store;
    if (after < history.floor) return { type: "compacted", oldest: this.oldestRevision() };

    const revisions: KvRevision[] = [];
    let through = after;
    let scanned = 0;
    let bytes = 0;
    for (const change of history.after(after)) {
      const { key, modRevision } = change.after;
      const isBatchFull = scanned >= MAX_SCANNED_CHANGES || bytes >= MAX_CHANGES_BYTES;
      const startsNewRevision = modRevision > through;
      if (isBatchFull && startsNewRevision) return { type: "changes", revisions, through };

      through = modRevision;
      scanned += 1;
      if (!isWatched(key)) continue;
      bytes += recordBytes(change.after) + (change.before ? recordBytes(change.before) : 0);
      const last = revisions.at(-1);
      if (last?.revision === modRevision) last.changes.push(change);
      else revisions.push({ revision: modRevision, changes: [change] });
    }
    // A watcher that comes from another member may be ahead of this one, and its cursor must not move back.
    return { type: "changes", revisions, through: Math.max(after, this.revision()) };
  }

  /** The oldest revision in this member's history. */
  oldestRevision(): number {
    return this.#store.history.floor + 1;
  }

  revision(): number {
    return this.#store.revision;
  }

  /** The number of keys. */
  size(): number {
    return this.#store.records.size;
  }

  /** The size of all records, which counts against `maxSizeBytes`. */
  sizeBytes(): number {
    return this.#store.sizeBytes;
  }

  /** A checksum of the state without its history, for comparison with other members. It reads every key. */
  digest(): number {
    const { revision, compacted } = this.#store;
    let digest = [revision, compacted].reduce(digestNumber, DIGEST_START);
    for (const record of this.capture()) {
      const { key, value, createRevision, modRevision, version, createdAtMs, updatedAtMs } = record;
      digest = digestByteString(digestByteString(digest, key), value);
      digest = [createRevision, modRevision, version, createdAtMs, updatedAtMs].reduce(digestNumber, digest);
    }
    return digest;
  }

  getLastAppliedIndex(): Index {
    return this.#applied;
  }

  createSnapshot(_index: Index): Iterable<Uint8Array> {
    return this.#store.snapshot();
  }

  restoreFromSnapshot(index: Index): SnapshotRestore {
    return KvStore.restore((store) => {
      this.#store = store;
      this.#applied = index;
    });
  }

  applyOperation({ data }: RaftOperation, index: Index): Uint8Array {
    invariant(index > this.#applied, "an operation is applied out of order");
    const operation = decodeIfValid(KV_OPERATION, data);
    const result = operation ? this.#apply(operation) : refusal("malformed", "Malformed key-value operation");
    this.#applied = index;
    return encodeKvResult(result);
  }

  #apply(operation: KvOperation): KvResult {
    const nextRevision = this.revision() + 1;
    switch (operation.type) {
      case "put":
        return this.#refusalOfWrite(operation) ?? this.#put(operation, nextRevision);
      case "delete": {
        const record = this.get(operation.key);
        return this.#delete(record ? [record] : [], nextRevision);
      }
      case "delete_all":
        return this.#delete([...this.capture()], nextRevision);
      case "compare_and_set":
        return this.#refusalOfWrite(operation) ?? this.#compareAndSet(operation, nextRevision);
      case "compact":
        return this.#compact(operation.revision);
      case "load":
        this.#store.load(operation.records, operation.revision);
        // A load also discards the history, and shares the result of a compaction.
        return { type: "compact", revision: this.revision() };
    }
  }

  /** Returns the refusal of an empty key, or of a value that would exceed the size limit; null for a valid write. */
  #refusalOfWrite({ key, value }: KvOperationOf<"put" | "compare_and_set">): MachineRefusal | null {
    if (key === "") return refusal("invalid", "A key must not be empty");
    const isDelete = value === null;
    if (isDelete) return null;

    const before = this.get(key);
    const added = recordBytes({ key, value }) - (before ? recordBytes(before) : 0);
    const limit = this.maxSizeBytes();
    // A write that does not grow the store is allowed even above the limit, which may have been lowered.
    if (added <= 0 || this.sizeBytes() + added <= limit) return null;
    return refusal("full", `The key-value store is full (quota: ${limit} bytes); delete keys or raise the quota`);
  }

  #put({ key, value, returnPrevious, atMs = 0 }: KvOperationOf<"put">, nextRevision: number): KvResult {
    const before = this.#store.put(key, value, nextRevision, atMs);
    return { type: "put", revision: nextRevision, previous: returnPrevious ? before : null };
  }

  #delete(records: readonly KvRecord[], nextRevision: number): KvResult {
    this.#store.delete(records, nextRevision);
    return { type: "delete", revision: this.revision(), deleted: records.length };
  }

  #compareAndSet({ key, value, expected, atMs = 0 }: KvOperationOf<"compare_and_set">, nextRevision: number): KvResult {
    const before = this.get(key);
    const succeeded = meetsExpectation(before, expected);
    if (!succeeded) return { type: "compare_and_set", revision: this.revision(), succeeded, current: before };

    if (value !== null) this.#store.put(key, value, nextRevision, atMs);
    else if (before) this.#store.delete([before], nextRevision);
    return { type: "compare_and_set", revision: this.revision(), succeeded, current: null };
  }

  #compact(revision: number): KvResult {
    const store = this.#store;
    if (revision <= store.compacted) return refusal("out_of_range", REVISION_COMPACTED);
    if (revision > store.revision) return refusal("out_of_range", REVISION_IN_FUTURE);
    store.compact(revision);
    return { type: "compact", revision: store.revision };
  }
}

/** Evaluates the condition of a compare-and-set. `record` is null if the key does not exist. */
function meetsExpectation(record: KvRecord | null, expected: KvExpectation): boolean {
  if (expected.type === "value") return record?.value === expected.value;
  // As in etcd, revision 0 stands for a key that does not exist.
  if (record === null) return expected.modRevision === 0;
  return record.modRevision === expected.modRevision;
}

function refusal(reason: MachineRefusal["reason"], message: string): MachineRefusal {
  return { type: "refused", reason, message };
}
