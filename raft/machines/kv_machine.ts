import { invariant } from "../../base/mod.ts";
import type { RaftStateMachine } from "../ports.ts";
import type { ByteString } from "./byte_string.ts";
import { applyKvOperation } from "./kv_apply.ts";
import {
  type KvChanges,
  type KvChangesOptions,
  readKvChanges,
} from "./kv_changes.ts";
import { type KvLease, leaseRemainingMs } from "./kv_leases.ts";
import { type KvListing, listAtRevision } from "./kv_list_at.ts";
import { decodeKvOperation, type KvRange } from "./kv_operation.ts";
import type { KvRecord } from "./kv_record.ts";
import { restoreKvState, snapshotKvState } from "./kv_snapshot.ts";
import {
  createKvState,
  digestKvState,
  type KvState,
  recordOf,
  spanOf,
} from "./kv_state.ts";
import { oneSnapshotAtATime } from "./snapshot_pieces.ts";

/** Settings of a key-value store. They must be equal on all members, or the replicas diverge. */
export interface KvMachineOptions {
  /**
   * The size limit, counting 128 bytes of overhead per record. Puts beyond it are refused as "full"; deletes still
   * work. A function must depend only on replicated state.
   *
   * @default {1073741824}
   */
  readonly maxSizeBytes?: number | (() => number);
}

/** Settings of {@linkcode KvMachine.list} and {@linkcode KvMachine.listAt}. */
export interface KvListOptions {
  /**
   * The greatest number of records to return; 0 only counts.
   *
   * @default {1000}
   */
  readonly limit?: number;
}

/** A replicated key-value store modelled on etcd. */
export interface KvMachine extends RaftStateMachine {
  /** Returns a key's record, or null. */
  get(key: ByteString): KvRecord | null;
  /** Returns the records of a range, in order of key. */
  list(range: KvRange, options?: KvListOptions): KvListing;
  /**
   * Returns the records of a range at a past or the current revision; null if this member's history no longer reaches
   * it.
   */
  listAt(
    range: KvRange,
    revision: number,
    options?: KvListOptions,
  ): KvListing | null;
  /**
   * Returns the next changes after a revision from this member's history: whole revisions, up to about 64 KiB or a
   * thousand changes.
   */
  changes(options: KvChangesOptions): KvChanges;
  /** Returns the oldest revision in this member's history. */
  oldestRevision(): number;
  /** Returns a lease, or null. */
  lease(id: number): KvLease | null;
  /** Returns a lease's guaranteed remaining TTL; 0 if it does not exist. */
  remainingMs(id: number): number;
  /** Returns all lease ids, sorted. */
  leaseIds(): number[];
  /** Returns how many leases there are. */
  leaseCount(): number;
  /** Returns the lease clock. */
  clockMs(): number;
  /** Returns the number of operations that changed something: the revision of the newest change. */
  revision(): number;
  /** Returns the number of keys. */
  size(): number;
  /** Returns about how large a snapshot would be; what `maxSizeBytes` limits. */
  sizeBytes(): number;
  /** Computes a checksum of the state, for comparison with other members; goes through every key. */
  digest(): number;
}

/**
 * Makes an empty key-value store.
 *
 * @param options Its limits.
 * @returns The machine.
 *
 * @example Usage
 * ```ts
 * import { textToByteString } from "./byte_string.ts";
 * import { createKvMachine } from "./kv_machine.ts";
 * import { encodeKvOperation } from "./kv_operation.ts";
 * import { decodeKvResult } from "./kv_result.ts";
 *
 * const machine = createKvMachine();
 * const key = textToByteString("color");
 * const value = textToByteString("blue");
 * const data = encodeKvOperation({ type: "put", key, value, returnPrevious: false });
 * const result = decodeKvResult(machine.applyOperation({ kind: "custom", data }, 1));
 * if (result.type !== "put" || result.revision !== 1) throw new Error("First revision expected");
 * if (machine.get(key)?.value !== value) throw new Error("The key must be there");
 * ```
 */
export function createKvMachine(options: KvMachineOptions = {}): KvMachine {
  const { maxSizeBytes = 1024 ** 3 } = options;
  let state = createKvState();
  let lastApplied = 0;

  const createSnapshot = oneSnapshotAtATime(() => snapshotKvState(state));

  return {
    get: (key) => state.records.get(key) ?? null,
    list: (range, { limit = 1000 } = {}) => list(state, range, limit),
    listAt: (range, revision, { limit = 1000 } = {}) =>
      listAtRevision(state, range, revision, limit),
    changes: (options) => readKvChanges(state, options),
    oldestRevision: () => state.history.floor() + 1,
    lease: (id) => state.leases.byId.get(id) ?? null,
    remainingMs: (id) => leaseRemainingMs(state.leases, id),
    leaseIds: () => [...state.leases.byId.keys()].sort((a, b) => a - b),
    leaseCount: () => state.leases.byId.size,
    clockMs: () => state.leases.clockMs,
    revision: () => state.revision,
    size: () => state.keys.size(),
    sizeBytes: () => state.sizeBytes,
    digest: () => digestKvState(state),
    applyOperation: ({ data }, index) => {
      invariant(index > lastApplied, "an operation is applied out of order");
      const operation = decodeKvOperation(data);
      const limit = typeof maxSizeBytes === "number"
        ? maxSizeBytes
        : maxSizeBytes();
      const result = applyKvOperation(state, operation, limit);
      lastApplied = index;
      return result;
    },
    createSnapshot,
    restoreFromSnapshot: (index) =>
      restoreKvState((restored) => {
        state = restored;
        lastApplied = index;
      }),
    getLastAppliedIndex: () => lastApplied,
  };
}

function list(state: KvState, range: KvRange, limit: number): KvListing {
  const span = spanOf(range);
  const count = state.keys.count(span);
  const records: KvRecord[] = [];
  for (const key of state.keys.keys(span)) {
    if (records.length >= limit) break;
    records.push(recordOf(state, key));
  }
  return { records, count, more: records.length < count };
}
