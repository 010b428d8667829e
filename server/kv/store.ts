import { invariant, present, SequenceMap } from "../../base/mod.ts";
import type { SnapshotRestore } from "../../raft/mod.ts";
import { badSnapshotError, type ByteString, PIECE_BYTES } from "../../raft/node/mod.ts";
import { decode, encode, listOf, NUMBER, union } from "./codec.ts";
import { KV_RECORD, type KvRecord } from "./operation.ts";
import { bisect, type KeySpan, mergeSorted, SortedKeys } from "./sorted_keys.ts";

/** The overhead counted per record, in addition to key and value. */
const RECORD_OVERHEAD_BYTES = 128;
export const MAX_HISTORY_CHANGES = 16_384;
const MAX_HISTORY_BYTES = 32 * 1024 * 1024;
/** The maximum number of keys scanned per piece of a snapshot, which bounds the time per piece. */
const KEYS_PER_PIECE = 2048;
const SHARDS = 256;
/** Characters of a key that decide its shard; a longer key is sampled. */
const SAMPLED_CHARACTERS = 32;

const SNAPSHOT_FORMAT = 1;
/** A snapshot is a header and then the records in key order. */
const PIECE = union({
  header: { format: NUMBER, revision: NUMBER, count: NUMBER, compacted: NUMBER },
  records: { records: listOf(KV_RECORD) },
});

/** A change of one key. */
export interface KvChange {
  /** The new record; for a delete, a tombstone with version 0 and no value. */
  readonly after: KvRecord;
  readonly before: KvRecord | null;
}

export function recordBytes({ key, value }: Pick<KvRecord, "key" | "value">): number {
  return RECORD_OVERHEAD_BYTES + key.length + value.length;
}

/** The data of a key-value store, and its snapshots. The rules of the operations are in `KvMachine`. */
export class KvStore {
  readonly keys = new SortedKeys();
  readonly history = new History();
  /** How many operations have changed something. */
  revision = 0;
  /** The newest revision that was compacted away, on all members. */
  compacted = 0;
  /** The size of all records, including their overhead. */
  sizeBytes = 0;
  readonly #records = new ShardedMap<KvRecord>();
  /** Set while a snapshot is taken, and called before a key changes. */
  #beforeChange: ((key: ByteString, before: KvRecord | null, change: "put" | "delete") => void) | null = null;

  get(key: ByteString): KvRecord | null {
    return this.#records.shardOf(key).get(key) ?? null;
  }

  /** Iterates in key order. The store must not change meanwhile. */
  *records(span: KeySpan): Generator<KvRecord, void> {
    for (const key of this.keys.keys(span)) yield present(this.get(key), "the record of an indexed key");
  }

  /** Sets a key, and returns the record that it replaces. */
  put(key: ByteString, value: ByteString, revision: number, atMs: number): KvRecord | null {
    const before = this.get(key);
    const after: KvRecord = {
      // Reuse the key string that the index and the map already hold, to save memory.
      key: before?.key ?? key,
      value,
      createRevision: before?.createRevision ?? revision,
      modRevision: revision,
      version: (before?.version ?? 0) + 1,
      createdAtMs: before?.createdAtMs ?? atMs,
      updatedAtMs: atMs,
    };
    this.#beforeChange?.(key, before, "put");
    if (before) this.sizeBytes -= recordBytes(before);
    else this.keys.insert(key);
    this.#add(after);
    this.history.add({ after, before });
    this.revision = revision;
    return before;
  }

  /** Deletes a span, and returns how many keys it had. The revision advances only if there were any. */
  delete(span: KeySpan, revision: number): number {
    const keys = this.keys.removeSpan(span);
    for (const key of keys) {
      const before = present(this.get(key), "the record of an indexed key");
      this.#beforeChange?.(key, before, "delete");
      this.#records.shardOf(key).delete(key);
      this.sizeBytes -= recordBytes(before);
      const after = {
        key,
        value: "",
        createRevision: 0,
        modRevision: revision,
        version: 0,
        createdAtMs: 0,
        updatedAtMs: 0,
      };
      this.history.add({ after, before });
      this.revision = revision;
    }
    return keys.length;
  }

  /** Adds records as they are, unless their keys exist. */
  load(records: readonly KvRecord[], revision: number): void {
    for (const record of records) {
      if (record.key === "" || this.get(record.key)) continue;
      this.#beforeChange?.(record.key, null, "put");
      this.keys.insert(record.key);
      this.#add(record);
    }
    this.compacted = this.revision = Math.max(this.revision, revision);
    this.history.forget(this.revision);
  }

  #add(record: KvRecord): void {
    this.#records.shardOf(record.key).set(record.key, record);
    this.sizeBytes += recordBytes(record);
  }

  /**
   * A copy-on-write snapshot: when a key changes that is not written yet, its old record (or its absence) is kept until
   * the snapshot reaches it.
   *
   * Call `next()` at once, and drop its empty piece. A generator captures nothing before that, and if it is abandoned
   * earlier, its `finally` never runs.
   */
  *snapshot(): Generator<Uint8Array, void> {
    invariant(this.#beforeChange === null, "another snapshot is still in progress");
    const { revision, compacted } = this;
    const count = this.keys.size;
    const header = encode(PIECE, { type: "header", format: SNAPSHOT_FORMAT, revision, count, compacted });
    const old = new ShardedMap<KvRecord | null>();
    const deleted = new SortedKeys();
    // No key is empty, so every key comes after this.
    let passed: ByteString = "";
    this.#beforeChange = (key, before, change) => {
      if (key <= passed) return;
      const shard = old.shardOf(key);
      const kept = shard.get(key);
      if (kept === undefined) shard.set(key, before);
      if (change === "put") return;
      // Forget a key that was created and deleted during the snapshot, so that such keys do not pile up.
      if (kept === null) shard.delete(key);
      else deleted.insert(key);
    };

    try {
      yield new Uint8Array();
      yield header;
      while (true) {
        const records: KvRecord[] = [];
        let scanned = 0;
        let bytes = 0;
        // The keys may have changed since the last piece, so the scan begins again.
        for (const key of mergeSorted(this.keys.keysAfter(passed), deleted.keysAfter(passed))) {
          if (bytes >= PIECE_BYTES || scanned++ === KEYS_PER_PIECE) break;
          const shard = old.shardOf(key);
          const record = shard.has(key) ? shard.get(key) : this.get(key);
          shard.delete(key);
          passed = key;
          if (!record) continue;
          records.push(record);
          bytes += recordBytes(record);
        }
        yield encode(PIECE, { type: "records", records });
        if (bytes < PIECE_BYTES && scanned <= KEYS_PER_PIECE) return;
      }
    } finally {
      this.#beforeChange = null;
    }
  }

  /** Builds a new store from a snapshot, and passes it to `done` once it is complete. */
  static restore(done: (store: KvStore) => void): SnapshotRestore {
    const store = new KvStore();
    let count = -1;
    let last: ByteString = "";
    return {
      piece(data): void {
        const piece = decode(PIECE, data);
        if (!piece) throw badSnapshotError("a piece is damaged");
        if ((piece.type === "header") !== (count === -1)) {
          throw badSnapshotError("a piece has an unexpected type for a key-value store");
        }
        if (piece.type === "header") {
          if (piece.format !== SNAPSHOT_FORMAT) throw badSnapshotError("its header is not that of a key-value store");
          count = piece.count;
          store.revision = piece.revision;
          store.compacted = piece.compacted;
          store.history.forget(piece.revision);
          return;
        }
        for (const record of piece.records) {
          if (record.key <= last) throw badSnapshotError("a piece is out of order");
          last = record.key;
          store.keys.insert(last);
          store.#add(record);
        }
      },
      done(): void {
        if (count !== store.keys.size) throw badSnapshotError(`it has ${store.keys.size} of ${count} keys`);
        done(store);
      },
    };
  }
}

/**
 * A store's recent changes, oldest first. The history is local to each member and not in snapshots: if it is lost,
 * watchers only have to read again.
 */
class History {
  /** The newest revision that is not fully retained. All later ones are complete. */
  floor = 0;
  readonly #changes = new SequenceMap<KvChange>();
  #first = 0;
  #end = 0;
  #bytes = 0;

  /** Revisions must not decrease. */
  add(change: KvChange): void {
    if (this.#changes.size === MAX_HISTORY_CHANGES) this.#dropFirst();
    this.#changes.set(this.#end++, change);
    this.#bytes += changeBytes(change);
    while (this.#bytes > MAX_HISTORY_BYTES) this.#dropFirst();
  }

  /** Drops a revision and all earlier ones. */
  forget(revision: number): void {
    const end = this.#positionAfter(revision);
    while (this.#first < end) this.#dropFirst();
    this.floor = Math.max(this.floor, revision);
  }

  /** Iterates over the changes after a revision, which must not be below the floor. */
  *after(revision: number): Iterable<KvChange> {
    for (let at = this.#positionAfter(revision); at < this.#end; at++) yield this.#at(at);
  }

  #positionAfter(revision: number): number {
    return bisect(this.#first, this.#end, (at) => this.#at(at).after.modRevision <= revision);
  }

  #at(position: number): KvChange {
    return present(this.#changes.get(position), "a change in the history");
  }

  #dropFirst(): void {
    const change = this.#at(this.#first);
    this.#changes.delete(this.#first++);
    this.#bytes -= changeBytes(change);
    this.floor = change.after.modRevision;
  }
}

function changeBytes({ after, before }: KvChange): number {
  return recordBytes(after) + (before?.value.length ?? 0);
}

/**
 * A single `Map` rehashes whenever it doubles, which takes 70 ms at a million keys and 160 ms at two million. With
 * shards, each such pause is a fraction of a millisecond.
 */
class ShardedMap<T> {
  readonly #shards: Map<ByteString, T>[] = [];

  shardOf(key: ByteString): Map<ByteString, T> {
    const step = Math.ceil(key.length / SAMPLED_CHARACTERS);
    let hash = key.length;
    for (let i = key.length - 1; i >= 0; i -= step) hash = (Math.imul(hash, 31) + key.charCodeAt(i)) | 0;
    return this.#shards[(hash ^ (hash >>> 8) ^ (hash >>> 16)) & (SHARDS - 1)] ??= new Map();
  }
}
