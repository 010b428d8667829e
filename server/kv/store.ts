import { present } from "../../base/mod.ts";
import {
  type ByteString,
  DIGEST_START,
  digestByteString,
  digestNumber,
} from "../../raft/node/mod.ts";
import type { KvRange } from "./operation.ts";
import { type KvRecord, RECORD_OVERHEAD_BYTES } from "./result.ts";
import {
  createSortedKeys,
  type KeySpan,
  type SortedKeys,
} from "./sorted_keys.ts";

/** The maximum number of changes in the history; a power of two. */
export const MAX_HISTORY_CHANGES = 16_384;
/** The maximum total size of the records in the history. */
const MAX_HISTORY_BYTES = 32 * 1024 * 1024;

const MASK = MAX_HISTORY_CHANGES - 1;
/**
 * The most that one tick advances the lease clock. A tick's interval may have started this long before a grant that
 * precedes it in the log, so every lease is extended by this much.
 */
export const MAX_TICK_MS = 1000;
/** The maximum number of leases. */
export const MAX_LEASES = 10_000;
/** The maximum number of leases that one tick expires. The next tick continues. */
const MAX_EXPIRED_AT_ONCE = 100;
/** The maximum TTL, as in etcd. */
export const MAX_LEASE_TTL_MS = 9_000_000_000_000;
const SHARDS = 256;
/** Characters of a key that decide its shard; a longer key is sampled. */
const SAMPLED_CHARACTERS = 32;

/** Called just before a record is created (`before` is null), replaced or deleted. */
type BeforeChange = (
  key: ByteString,
  before: KvRecord | null,
  change: "put" | "delete",
) => void;

/** The state of a key-value store. */
export interface KvState {
  readonly records: KeyMap<KvRecord>;
  /** The keys of `records`, in order. */
  readonly keys: SortedKeys;
  /** The recent changes; empty after a restore from a snapshot. */
  history: KvHistory;
  leases: KvLeases;
  /** The newest revision that was compacted away, on all members. */
  compacted: number;
  /** How many operations have changed something. */
  revision: number;
  /** The size of all records, including their overhead. */
  sizeBytes: number;
  /** Set while a snapshot of this state is taken. */
  beforeChange: BeforeChange | null;
}

/**
 * Makes an empty state.
 *
 * @returns The state.
 */
export function createKvState(): KvState {
  return {
    records: createKeyMap(),
    keys: createSortedKeys(),
    history: createKvHistory(0),
    leases: createKvLeases(),
    compacted: 0,
    revision: 0,
    sizeBytes: 0,
    beforeChange: null,
  };
}

/**
 * Returns a record's size, including its overhead.
 *
 * @param key Its key.
 * @param value Its value.
 * @returns The size in bytes.
 */
export function recordBytes(key: ByteString, value: ByteString): number {
  return RECORD_OVERHEAD_BYTES + key.length + value.length;
}

/**
 * Inserts or replaces a record.
 *
 * @param state The store.
 * @param record The new record.
 * @param before The record that it replaces, null for none.
 */
export function putRecord(
  state: KvState,
  record: KvRecord,
  before: KvRecord | null,
): void {
  state.beforeChange?.(record.key, before, "put");
  state.records.set(record.key, record);
  if (before === null) {
    state.keys.insert(record.key);
    state.sizeBytes += recordBytes(record.key, record.value);
  } else {
    state.sizeBytes += record.value.length - before.value.length;
  }
}

/**
 * Deletes a span of keys.
 *
 * @param state The store.
 * @param span The keys.
 * @param deleted Called with each record, in order.
 */
export function deleteSpan(
  state: KvState,
  span: KeySpan,
  deleted: (record: KvRecord) => void,
): void {
  for (const key of state.keys.removeSpan(span)) {
    const record = recordOf(state, key);
    state.beforeChange?.(key, record, "delete");
    state.records.remove(key);
    state.sizeBytes -= recordBytes(key, record.value);
    deleted(record);
  }
}

/**
 * Finds the record of a key that exists.
 *
 * @param state The store.
 * @param key A key of `state.keys`.
 * @returns Its record.
 */
export function recordOf(state: KvState, key: ByteString): KvRecord {
  return present(state.records.get(key), "the record of an indexed key");
}

/**
 * Converts an etcd range to a span.
 *
 * @param range The range, as in etcd.
 * @returns The same keys as a half-open span.
 */
export function spanOf(range: KvRange): KeySpan {
  const { key, rangeEnd } = range;
  if (rangeEnd === "") return { start: key, end: key + "\0" };
  return { start: key, end: rangeEnd === "\0" ? null : rangeEnd };
}

/**
 * Computes a checksum of the state.
 *
 * @param state The state.
 * @returns 32 bits; equal for equal states, regardless of their history.
 */
export function digestKvState(state: KvState): number {
  let digest = digestNumber(DIGEST_START, state.revision);
  digest = digestNumber(digest, state.compacted);
  digest = digestNumber(digest, state.leases.clockMs);
  const leases = [...state.leases.byId.values()].sort((a, b) => a.id - b.id);
  for (const { id, ttlMs, deadlineMs } of leases) {
    for (const number of [id, ttlMs, deadlineMs]) {
      digest = digestNumber(digest, number);
    }
  }
  for (const key of state.keys.keys({ start: "", end: null })) {
    const record = recordOf(state, key);
    digest = digestByteString(digest, record.key);
    digest = digestByteString(digest, record.value);
    digest = digestNumber(digest, record.createRevision);
    digest = digestNumber(digest, record.modRevision);
    digest = digestNumber(digest, record.version);
    digest = digestNumber(digest, record.lease);
    digest = digestNumber(digest, record.createdAtMs);
    digest = digestNumber(digest, record.updatedAtMs);
  }
  return digest;
}

/** A change of one key. */
export interface KvChange {
  /** The new record; for a delete, a tombstone with version 0 and no value. */
  readonly after: KvRecord;
  /** The previous record, or null. */
  readonly before: KvRecord | null;
}

/**
 * A store's recent changes, oldest first. The history is local to each member and not in snapshots: if it is lost,
 * watchers only have to read again. It costs a put just two pointers.
 */
interface KvHistory {
  /** The newest revision that is not fully retained. All later ones are complete. */
  floor(): number;
  /** Records a change. Revisions must not decrease. */
  note(after: KvRecord, before: KvRecord | null): void;
  /** Drops a revision and all earlier ones. */
  forget(revision: number): void;
  /** Iterates over the changes after a revision, which must not be below the floor. */
  after(revision: number): Iterable<KvChange>;
  /** Iterates over the changes after a revision, newest first. */
  backTo(revision: number): Iterable<KvChange>;
}

/**
 * Makes an empty history.
 *
 * @param revision The revision at which it begins.
 * @returns The history.
 */
export function createKvHistory(revision: number): KvHistory {
  const afters: (KvRecord | undefined)[] = [];
  const befores: (KvRecord | null)[] = [];
  let first = 0;
  let end = 0;
  let bytes = 0;
  let floor = revision;

  function dropFirst(): void {
    const at = first & MASK;
    const after = afterAt(first);
    floor = after.modRevision;
    bytes -= sizeOf(after, befores[at] ?? null);
    afters[at] = undefined;
    befores[at] = null;
    first += 1;
  }

  function afterAt(position: number): KvRecord {
    return present(afters[position & MASK], "a change that is remembered");
  }

  function changeAt(position: number): KvChange {
    const before = befores[position & MASK] ?? null;
    return { after: afterAt(position), before };
  }

  /** The first position whose revision is later. */
  function positionAfter(revision: number): number {
    let low = first;
    let high = end;
    while (low < high) {
      const middle = Math.floor((low + high) / 2);
      if (afterAt(middle).modRevision > revision) high = middle;
      else low = middle + 1;
    }
    return low;
  }

  function* goForward(revision: number): Iterable<KvChange> {
    const from = positionAfter(revision);
    for (let at = from; at < end; at++) yield changeAt(at);
  }

  function* goBack(revision: number): Iterable<KvChange> {
    const from = positionAfter(revision);
    for (let at = end - 1; at >= from; at--) yield changeAt(at);
  }

  return {
    floor: () => floor,
    note: (after, before) => {
      if (end - first === MAX_HISTORY_CHANGES) dropFirst();
      const at = end & MASK;
      afters[at] = after;
      befores[at] = before;
      end += 1;
      bytes += sizeOf(after, before);
      while (bytes > MAX_HISTORY_BYTES) dropFirst();
    },
    forget: (revision) => {
      while (first < end && afterAt(first).modRevision <= revision) dropFirst();
      floor = Math.max(floor, revision);
    },
    after: goForward,
    backTo: goBack,
  };
}

function sizeOf(after: KvRecord, before: KvRecord | null): number {
  const old = before === null ? 0 : before.value.length;
  return RECORD_OVERHEAD_BYTES + after.key.length + after.value.length + old;
}

/** A lease. Its keys are deleted when it expires or is revoked. */
export interface KvLease {
  readonly id: number;
  readonly ttlMs: number;
  /** When the lease expires unless renewed, by the lease clock. */
  readonly deadlineMs: number;
  readonly keys: ReadonlySet<ByteString>;
}

interface Lease extends KvLease {
  deadlineMs: number;
  readonly keys: Set<ByteString>;
}

/**
 * A store's leases and the lease clock. Only tick entries advance the clock, and only if it still equals their
 * `fromMs`. So no interval is counted twice, even across leaders, and the clock never runs ahead of real time.
 */
export interface KvLeases {
  clockMs: number;
  readonly byId: Map<number, Lease>;
}

/**
 * Makes a table without leases.
 *
 * @param clockMs The clock.
 * @returns The table.
 */
function createKvLeases(clockMs = 0): KvLeases {
  return { clockMs, byId: new Map() };
}

/**
 * Adds a lease, or renews an existing one.
 *
 * @param leases The lease table.
 * @param id The lease's id.
 * @param ttlMs The TTL.
 */
export function startLease(leases: KvLeases, id: number, ttlMs: number): void {
  const deadlineMs = leases.clockMs + ttlMs + MAX_TICK_MS;
  const lease = leases.byId.get(id);
  if (lease) lease.deadlineMs = deadlineMs;
  else leases.byId.set(id, { id, ttlMs, deadlineMs, keys: new Set() });
}

/**
 * Restores a lease from a snapshot.
 *
 * @param leases The lease table.
 * @param lease The lease; its keys come with their records.
 */
export function restoreLease(
  leases: KvLeases,
  { id, ttlMs, deadlineMs }: Omit<KvLease, "keys">,
): void {
  leases.byId.set(id, { id, ttlMs, deadlineMs, keys: new Set() });
}

/**
 * Moves a key from one lease to another.
 *
 * @param leases The lease table.
 * @param key The key.
 * @param from The old lease; 0 for none.
 * @param to The new lease; 0 for none.
 * @returns False if the new lease does not exist.
 */
export function moveKeyToLease(
  leases: KvLeases,
  key: ByteString,
  from: number,
  to: number,
): boolean {
  if (from !== 0) leases.byId.get(from)?.keys.delete(key);
  if (to === 0) return true;
  return leases.byId.get(to)?.keys.add(key) !== undefined;
}

/**
 * Advances the lease clock if it still equals `fromMs`.
 *
 * @param leases The lease table.
 * @param fromMs The clock at the beginning of the measurement.
 * @param byMs The elapsed time.
 * @returns The expired leases, in order of expiry.
 */
export function tickLeases(
  leases: KvLeases,
  fromMs: number,
  byMs: number,
): KvLease[] {
  if (leases.clockMs !== fromMs) return [];
  leases.clockMs += Math.min(byMs, MAX_TICK_MS);
  const ended: KvLease[] = [];
  for (const lease of leases.byId.values()) {
    if (lease.deadlineMs <= leases.clockMs) ended.push(lease);
  }
  ended.sort((a, b) => a.deadlineMs - b.deadlineMs || a.id - b.id);
  return ended.slice(0, MAX_EXPIRED_AT_ONCE);
}

/**
 * Returns a lease's guaranteed remaining TTL.
 *
 * @param leases The lease table.
 * @param id The lease's id.
 * @returns The time; 0 when there is no such lease.
 */
export function leaseRemainingMs(leases: KvLeases, id: number): number {
  const deadlineMs = leases.byId.get(id)?.deadlineMs ?? 0;
  return Math.max(0, deadlineMs - leases.clockMs - MAX_TICK_MS);
}

/**
 * A sharded map. A single `Map` rehashes whenever it doubles, which takes 70 ms at a million keys and 160 ms at two
 * million. With shards, each such pause is a fraction of a millisecond.
 */
interface KeyMap<T> {
  /** Returns the number of keys. */
  size(): number;
  /** Returns a key's value. */
  get(key: ByteString): T | undefined;
  /** Sets a key's value. */
  set(key: ByteString, value: T): void;
  /** Removes a key; returns false when it was not there. */
  remove(key: ByteString): boolean;
}

/**
 * Makes an empty map.
 *
 * @returns The map.
 */
export function createKeyMap<T>(): KeyMap<T> {
  const shards = Array.from({ length: SHARDS }, () => new Map<string, T>());
  function shardOf(key: ByteString): Map<string, T> {
    return present(shards[hash(key) & (SHARDS - 1)], "a shard");
  }
  return {
    size: () => shards.reduce((sum, shard) => sum + shard.size, 0),
    get: (key) => shardOf(key).get(key),
    set: (key, value) => {
      shardOf(key).set(key, value);
    },
    remove: (key) => shardOf(key).delete(key),
  };
}

function hash(key: ByteString): number {
  const step = Math.ceil(key.length / SAMPLED_CHARACTERS);
  let value = key.length;
  for (let i = key.length - 1; i >= 0; i -= step) {
    value = (Math.imul(value, 31) + key.charCodeAt(i)) | 0;
  }
  return value ^ (value >>> 8) ^ (value >>> 16);
}
