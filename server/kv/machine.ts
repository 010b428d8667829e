import {
  createVarintReader,
  finishWriter,
  invariant,
  isFullyRead,
  readByte,
  readVarint,
  writeByte,
  writeVarint,
} from "../../base/mod.ts";
import type { RaftStateMachine, SnapshotRestore } from "../../raft/mod.ts";
import {
  badSnapshotError,
  type ByteString,
  createVarintWriter,
  oneSnapshotAtATime,
  PIECE_BYTES,
  type PieceSource,
} from "../../raft/node/mod.ts";
import { applyKvOperation } from "./apply.ts";
import { decodeKvOperation, type KvRange } from "./operation.ts";
import { type KvRecord, readKvRecord, writeKvRecord } from "./result.ts";
import { createSortedKeys, mergeSorted } from "./sorted_keys.ts";
import {
  createKeyMap,
  createKvHistory,
  createKvState,
  digestKvState,
  type KvChange,
  type KvLease,
  type KvLeases,
  type KvState,
  leaseRemainingMs,
  moveKeyToLease,
  putRecord,
  recordBytes,
  recordOf,
  restoreLease,
  spanOf,
} from "./store.ts";

/** The number of changes scanned per call. The last revision is always completed. */
const MAX_SCANNED_CHANGES = 1024;
/** The size of the changes per call, not counting the last revision. This much is buffered for a stalled watcher. */
const MAX_CHANGES_BYTES = 64 * 1024;
const FORMAT = 3;
const HEADER = 1;
const RECORDS = 2;
const LEASES = 3;

/** The maximum number of leases per piece. */
const LEASES_PER_PIECE = 1024;

/** The maximum number of keys scanned per piece, which bounds the time per piece. */
const KEYS_PER_PIECE = 2048;

/** Settings of a key-value store. They must be equal on all members, or the replicas diverge. */
interface KvMachineOptions {
  /**
   * The size limit, counting 128 bytes of overhead per record. Puts beyond it are refused as "full"; deletes still
   * work. A function must depend only on replicated state.
   *
   * @default {1073741824}
   */
  readonly maxSizeBytes?: number | (() => number);
}

/** Settings of {@linkcode KvMachine.list} and {@linkcode KvMachine.listAt}. */
interface KvListOptions {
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
 * import { textToByteString } from "../../raft/node/wire.ts";
 * import { createKvMachine } from "./machine.ts";
 * import { encodeKvOperation } from "./operation.ts";
 * import { decodeKvResult } from "./result.ts";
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

/** The key range and start revision for `KvMachine.changes`. */
interface KvChangesOptions extends KvRange {
  /** The revision after which to begin. */
  readonly after: number;
}

/** The matching changes of one revision. */
export interface KvRevision {
  readonly revision: number;
  readonly changes: readonly KvChange[];
}

/** Changes in the order of their revisions. */
type KvChanges =
  /** This member no longer has the requested revision; `oldest` is the first that it has. */
  | { readonly type: "compacted"; readonly oldest: number }
  | {
    readonly type: "changes";
    /** The revisions with matching changes. No revision is split. */
    readonly revisions: readonly KvRevision[];
    /** The last revision that this result covers. */
    readonly through: number;
  };

/**
 * Finds the next changes after a revision.
 *
 * @param state The store.
 * @param options The key range and start revision.
 * @returns Whole revisions, in order.
 */
function readKvChanges(
  state: KvState,
  options: KvChangesOptions,
): KvChanges {
  const { history } = state;
  const { after } = options;
  if (after < history.floor()) {
    return { type: "compacted", oldest: history.floor() + 1 };
  }
  const { start, end } = spanOf(options);
  const revisions: { revision: number; changes: KvChange[] }[] = [];
  let through = after;
  let looked = 0;
  let bytes = 0;
  for (const change of history.after(after)) {
    const { key, value, modRevision } = change.after;
    if (modRevision > through) {
      if (looked >= MAX_SCANNED_CHANGES || bytes >= MAX_CHANGES_BYTES) {
        return { type: "changes", revisions, through };
      }
      through = modRevision;
    }
    looked += 1;
    if (key < start || (end !== null && key >= end)) continue;
    bytes += recordBytes(key, value);
    const last = revisions.at(-1);
    if (last?.revision === modRevision) last.changes.push(change);
    else revisions.push({ revision: modRevision, changes: [change] });
  }
  through = Math.max(after, state.revision);
  return { type: "changes", revisions, through };
}

/** Part of a key-value store, in order of key. */
export interface KvListing {
  readonly records: readonly KvRecord[];
  /** How many keys the range has in all. */
  readonly count: number;
  /** Whether there are more than were returned. */
  readonly more: boolean;
}

/**
 * Returns the records of a range at a revision, by undoing the later changes.
 *
 * @param state The store.
 * @param range The key range.
 * @param revision A past or the current revision.
 * @param limit How many records to return at most.
 * @returns The records, or null if the history no longer reaches the revision.
 */
function listAtRevision(
  state: KvState,
  range: KvRange,
  revision: number,
  limit: number,
): KvListing | null {
  if (revision < state.history.floor()) return null;
  const span = spanOf(range);
  const old = new Map<ByteString, KvRecord | null>();
  for (const { after, before } of state.history.backTo(revision)) {
    const { key } = after;
    if (key < span.start || (span.end !== null && key >= span.end)) continue;
    old.set(key, before);
  }
  let count = state.keys.count(span);
  for (const [key, before] of old) {
    count += (before === null ? 0 : 1) - (state.records.get(key) ? 1 : 0);
  }
  const records: KvRecord[] = [];
  for (
    const key of mergeSorted(state.keys.keys(span), [...old.keys()].sort())
  ) {
    if (records.length >= limit) break;
    const before = old.get(key);
    const record = before === undefined ? recordOf(state, key) : before;
    if (record !== null) records.push(record);
  }
  return { records, count, more: records.length < count };
}

/**
 * Starts a copy-on-write snapshot, which writes the records in key order. When a key changes that is not written yet,
 * its old record (or its absence) is kept until the snapshot reaches it.
 *
 * @param state The state, which may change between pieces but through `kv_state.ts` only.
 * @returns The pieces.
 */
function snapshotKvState(state: KvState): PieceSource {
  const head = [headerPiece(state), ...leasePieces(state.leases)];
  const old = createKeyMap<KvRecord | null>();
  const deleted = createSortedKeys();
  // No key is empty, so every key comes after this.
  let passed: ByteString = "";
  let isEnd = false;

  state.beforeChange = (key, before, change) => {
    if (key <= passed) return;
    const kept = old.get(key);
    if (kept === undefined) old.set(key, before);
    if (change === "put") return;
    // Forget a key that was created and deleted during the snapshot, so that such keys do not pile up.
    if (kept === null) old.remove(key);
    else deleted.insert(key);
  };

  function recordsPiece(): Uint8Array | null {
    const writer = createVarintWriter(PIECE_BYTES);
    writeByte(writer, RECORDS);
    let looked = 0;
    const keys = mergeSorted(
      state.keys.keysAfter(passed),
      deleted.keysAfter(passed),
    );
    for (const key of keys) {
      const before = old.get(key);
      const record = before === undefined ? recordOf(state, key) : before;
      if (before !== undefined) old.remove(key);
      passed = key;
      if (record !== null) writeKvRecord(writer, record, "timed");
      looked += 1;
      if (writer.at >= PIECE_BYTES - 1024 || looked === KEYS_PER_PIECE) {
        return finishWriter(writer);
      }
    }
    isEnd = true;
    return looked === 0 ? null : finishWriter(writer);
  }

  return {
    next: () => {
      if (isEnd) return null;
      return head.shift() ?? recordsPiece();
    },
    release: () => {
      state.beforeChange = null;
    },
  };
}

/**
 * Starts restoring a snapshot.
 *
 * @param done Gets the state once it is complete.
 * @returns The receiver of the pieces.
 */
function restoreKvState(
  done: (state: KvState) => void,
): SnapshotRestore {
  const state = createKvState();
  let count = -1;
  let last: ByteString = "";

  function takeHeader(data: Uint8Array): void {
    const reader = createVarintReader(data);
    readByte(reader);
    const format = readByte(reader);
    state.revision = readVarint(reader);
    count = readVarint(reader);
    state.compacted = readVarint(reader);
    state.leases.clockMs = readVarint(reader);
    if (format !== FORMAT || !isFullyRead(reader)) {
      throw badSnapshotError("its header is not that of a key-value store");
    }
  }

  function takeLeases(data: Uint8Array): void {
    const reader = createVarintReader(data);
    readByte(reader);
    while (!reader.failed && reader.at < data.length) {
      const id = readVarint(reader);
      const ttlMs = readVarint(reader);
      const deadlineMs = readVarint(reader);
      restoreLease(state.leases, { id, ttlMs, deadlineMs });
    }
    if (reader.failed) throw badSnapshotError("a piece of leases is damaged");
  }

  function takeRecords(data: Uint8Array): void {
    const reader = createVarintReader(data);
    readByte(reader);
    while (!reader.failed && reader.at < data.length) {
      const record = readKvRecord(reader, "timed");
      if (reader.failed || record.key <= last) {
        throw badSnapshotError("a piece is damaged or out of order");
      }
      last = record.key;
      putRecord(state, record, null);
      if (!moveKeyToLease(state.leases, record.key, 0, record.lease)) {
        throw badSnapshotError("a key has a lease that is not there");
      }
    }
  }

  return {
    piece: (data) => {
      if (count === -1 && data[0] === HEADER) takeHeader(data);
      else if (count !== -1 && data[0] === LEASES) takeLeases(data);
      else if (count !== -1 && data[0] === RECORDS) takeRecords(data);
      else {throw badSnapshotError(
          "a piece has an unexpected type for a key-value store",
        );}
    },
    done: () => {
      state.history = createKvHistory(state.revision);
      if (count !== state.keys.size()) {
        throw badSnapshotError(`it has ${state.keys.size()} of ${count} keys`);
      }
      done(state);
    },
  };
}

function headerPiece(
  { revision, keys, compacted, leases }: KvState,
): Uint8Array {
  const writer = createVarintWriter(32);
  writeByte(writer, HEADER);
  writeByte(writer, FORMAT);
  writeVarint(writer, revision);
  writeVarint(writer, keys.size());
  writeVarint(writer, compacted);
  writeVarint(writer, leases.clockMs);
  return finishWriter(writer);
}

/** Encodes all leases at once, because there are few. */
function leasePieces({ byId }: KvLeases): Uint8Array[] {
  const leases = [...byId.values()];
  const pieces: Uint8Array[] = [];
  for (let at = 0; at < leases.length; at += LEASES_PER_PIECE) {
    const writer = createVarintWriter(LEASES_PER_PIECE);
    writeByte(writer, LEASES);
    for (const lease of leases.slice(at, at + LEASES_PER_PIECE)) {
      writeVarint(writer, lease.id);
      writeVarint(writer, lease.ttlMs);
      writeVarint(writer, lease.deadlineMs);
    }
    pieces.push(finishWriter(writer));
  }
  return pieces;
}
