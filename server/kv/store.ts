/**
 * The data of the key-value store: its records, its revision, and a bounded history of changes for watchers.
 *
 * @module
 */
import { present, recordOf, SequenceMap, VARINT } from "../../base/mod.ts";
import type { SnapshotRestore } from "../../raft/mod.ts";
import type { ByteString } from "../../raft/node/mod.ts";
import { ListSnapshot } from "../platform/state/list_snapshot.ts";
import { KV_RECORD, type KvRecord } from "./operation.ts";
import { bisect, SortedRecords } from "./sorted_records.ts";

/** The overhead counted per record, in addition to key and value. */
const RECORD_OVERHEAD_BYTES = 128;
export const MAX_HISTORY_CHANGES = 16_384;
const MAX_HISTORY_BYTES = 32 * 1024 * 1024;
const SNAPSHOT = new ListSnapshot(recordOf({ revision: VARINT, compacted: VARINT }), KV_RECORD, recordBytes);

/** A change of one key. */
export interface KvChange {
  /** The new record; for a delete, a tombstone with version 0 and no value. */
  readonly after: KvRecord;
  readonly before: KvRecord | null;
}

function tombstone(key: ByteString, modRevision: number): KvRecord {
  return { key, value: "", createRevision: 0, modRevision, version: 0, createdAtMs: 0, updatedAtMs: 0 };
}

/** The size with which a record counts against the quota. */
export function recordBytes({ key, value }: Pick<KvRecord, "key" | "value">): number {
  return RECORD_OVERHEAD_BYTES + key.length + value.length;
}

/**
 * The data of a key-value store, and its snapshots. `KvMachine` validates the operations. It may read the fields, but
 * must change them only through the methods, which keep the records, the size and the history consistent.
 */
export class KvStore {
  readonly records = new SortedRecords<KvRecord>();
  readonly history = new History();
  /** How many operations have changed something. */
  revision = 0;
  /** The newest revision that was compacted away, on all members. */
  compacted = 0;
  /** The size of all records, including their overhead. */
  sizeBytes = 0;

  /** Sets a key, and returns the record that it replaces. */
  put(key: ByteString, value: ByteString, revision: number, atMs: number): KvRecord | null {
    const before = this.records.get(key);
    const after: KvRecord = {
      key,
      value,
      createRevision: before?.createRevision ?? revision,
      modRevision: revision,
      version: (before?.version ?? 0) + 1,
      createdAtMs: before?.createdAtMs ?? atMs,
      updatedAtMs: atMs,
    };
    if (before) this.sizeBytes -= recordBytes(before);
    this.#add(after);
    this.history.add({ after, before });
    this.revision = revision;
    return before;
  }

  /** Deletes records, which must be current records of this store. The revision advances only if there are any. */
  delete(records: readonly KvRecord[], revision: number): void {
    for (const before of records) {
      const { key } = before;
      this.records.delete(key);
      this.sizeBytes -= recordBytes(before);
      this.history.add({ after: tombstone(key, revision), before });
      this.revision = revision;
    }
  }

  /** Adds the records of a backup with their original revisions. Existing and empty keys are skipped. */
  load(records: readonly KvRecord[], revision: number): void {
    for (const record of records) {
      if (record.key !== "" && !this.records.get(record.key)) this.#add(record);
    }
    this.revision = Math.max(this.revision, revision);
    // The loaded records are not in the history, so watchers at earlier revisions must read the keys again.
    this.compact(this.revision);
  }

  /** Discards the history up to and including a revision. */
  compact(revision: number): void {
    this.compacted = revision;
    this.history.forget(revision);
  }

  #add(record: KvRecord): void {
    this.records.set(record);
    this.sizeBytes += recordBytes(record);
  }

  snapshot(): Iterable<Uint8Array> {
    const { revision, compacted, records } = this;
    return SNAPSHOT.pieces({ revision, compacted }, records.size, records.capture());
  }

  /** Builds a new store from a snapshot, and passes it to `done` once it is complete. */
  static restore(done: (store: KvStore) => void): SnapshotRestore {
    const store = new KvStore();
    return SNAPSHOT.restore((record) => store.#add(record), ({ revision, compacted }) => {
      store.revision = revision;
      store.compacted = compacted;
      store.history.forget(revision);
      done(store);
    });
  }
}

/**
 * A store's recent changes, oldest first. The history is local to each member and not in snapshots: if it is lost,
 * watchers only have to read again.
 */
class History {
  /** The newest revision that is not fully retained. All later ones are complete. */
  floor = 0;
  /** The changes at the positions from `#first` up to, but not including, `#end`. */
  readonly #changes = new SequenceMap<KvChange>();
  #first = 0;
  #end = 0;
  #bytes = 0;

  /** Revisions must not decrease. */
  add(change: KvChange): void {
    if (this.#changes.size === MAX_HISTORY_CHANGES) this.#dropFirst();
    this.#changes.set(this.#end, change);
    this.#end += 1;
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
    for (let position = this.#positionAfter(revision); position < this.#end; position++) yield this.#at(position);
  }

  #positionAfter(revision: number): number {
    return bisect(this.#first, this.#end, (position) => this.#at(position).after.modRevision <= revision);
  }

  #at(position: number): KvChange {
    return present(this.#changes.get(position), "a change in the history");
  }

  #dropFirst(): void {
    const change = this.#at(this.#first);
    this.#changes.delete(this.#first);
    this.#first += 1;
    this.#bytes -= changeBytes(change);
    this.floor = change.after.modRevision;
  }
}

function changeBytes({ after, before }: KvChange): number {
  return recordBytes(after) + (before?.value.length ?? 0);
}
