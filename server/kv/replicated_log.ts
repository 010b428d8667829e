/**
 * The append-only log that applications write to. It is not the Raft log, but a part of the state machine, with
 * positions and a retention limit of its own.
 *
 * @module
 */
import { type FormatValue, present, recordOf, SequenceMap, VARINT } from "../../base/mod.ts";
import type { SnapshotRestore, Term } from "../../raft/mod.ts";
import { BYTE_STRING, type ByteString } from "../../raft/node/mod.ts";
import { ListSnapshot } from "../platform/state/list_snapshot.ts";

/** The size that an entry adds to a snapshot chunk, besides its data. */
const ENTRY_OVERHEAD_BYTES = 64;

/** An entry, with the Raft term in which it was committed. */
export type LogEntry = FormatValue<typeof ENTRY>;

const ENTRY = recordOf({ position: VARINT, term: VARINT, data: BYTE_STRING });
const SNAPSHOT = new ListSnapshot(recordOf({}), ENTRY, ({ data }) => ENTRY_OVERHEAD_BYTES + data.length);

/** A replicated log. Positions start at 1 and have no gaps; the oldest entries are discarded. */
export class ReplicatedLog {
  /** By position. */
  #entries = new SequenceMap<LogEntry>();
  #sizeBytes = 0;

  /** The limits must depend only on replicated state, or the replicas diverge. The newest entry is always kept. */
  constructor(private readonly retainEntries: number, private readonly retainBytes: () => number) {}

  /** Returns null if the entry is not appended yet or was discarded. */
  read(position: number): LogEntry | null {
    return this.#entries.get(position) ?? null;
  }

  /** Reads from `from` on, or from the oldest entry if that is later. The first entry may exceed `maxBytes`. */
  readRange(from: number, { limit = 1000, maxBytes = 1024 * 1024 } = {}): LogEntry[] {
    const entries: LogEntry[] = [];
    let bytes = 0;
    for (let position = Math.max(from, this.firstPosition()); entries.length < limit; position++) {
      const entry = this.read(position);
      if (!entry) break;
      bytes += entry.data.length;
      if (entries.length > 0 && bytes > maxBytes) break;
      entries.push(entry);
    }
    return entries;
  }

  /** The position of the oldest retained entry; 1 while the log is empty. */
  firstPosition(): number {
    return this.#entries.lowest ?? 1;
  }

  /** The position of the newest entry; 0 while the log is empty. */
  lastPosition(): number {
    return this.firstPosition() + this.#entries.size - 1;
  }

  /** Appends an entry, discards old ones beyond the limits, and returns the new entry's position. */
  append(data: ByteString, term: Term): number {
    const position = this.lastPosition() + 1;
    this.#add({ position, term, data });
    this.#trim();
    return position;
  }

  /** Discards the oldest entries beyond the limits. The newest must stay, because the next position derives from it. */
  #trim(): void {
    const entries = this.#entries;
    const retainBytes = this.retainBytes();
    const exceedsLimits = (): boolean => this.#sizeBytes > retainBytes || entries.size > this.retainEntries;
    while (entries.size > 1 && exceedsLimits()) {
      const oldest = present(this.read(this.firstPosition()), "the oldest entry");
      this.#sizeBytes -= oldest.data.length;
      entries.delete(oldest.position);
    }
  }

  #add(entry: LogEntry): void {
    this.#entries.set(entry.position, entry);
    this.#sizeBytes += entry.data.length;
  }

  snapshot(): Iterable<Uint8Array> {
    return SNAPSHOT.pieces({}, this.#entries.size, Array.from(this.#entries, ([, entry]) => entry));
  }

  /** Starts to restore a snapshot. The log stays unchanged until that is complete. */
  restore(): SnapshotRestore {
    const log = new ReplicatedLog(this.retainEntries, this.retainBytes);
    return SNAPSHOT.restore((entry) => log.#add(entry), () => {
      this.#entries = log.#entries;
      this.#sizeBytes = log.#sizeBytes;
    });
  }
}
