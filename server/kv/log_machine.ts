import { invariant, present, SequenceMap, Slab } from "../../base/mod.ts";
import type { Index, RaftOperation, RaftStateMachine, SnapshotRestore } from "../../raft/mod.ts";
import {
  badSnapshotError,
  bytesToByteString,
  type ByteString,
  byteStringToBytes,
  encodeMachineRefusal,
  type MachineRefusal,
  PIECE_BYTES,
} from "../../raft/node/mod.ts";
import {
  BYTE_STRING,
  decode,
  decodeResult,
  encode,
  encodeAccepted,
  listOf,
  NUMBER,
  union,
  type ValueOf,
} from "./codec.ts";

const APPEND = 1;
const LOG_RESULT = union({ appended: { position: NUMBER } });
/** The maximum number of entries per piece of a snapshot, which bounds the time to encode one. */
const ENTRIES_PER_PIECE = 2048;
const SNAPSHOT_FORMAT = 1;
/** A snapshot is a header and then the entries in order. */
const PIECE = union({
  header: { format: NUMBER, first: NUMBER, last: NUMBER },
  entries: { first: NUMBER, entries: listOf(BYTE_STRING) },
});

export interface LogEntry {
  readonly position: number;
  readonly data: Uint8Array;
}

/** A replicated log. Positions start at 1 and have no gaps; the oldest entries are discarded. */
export class LogMachine implements RaftStateMachine {
  readonly #retainEntries: number;
  readonly #retainBytes: () => number;
  /** Entries are discarded in the order of their allocation, so whole slabs become free. */
  readonly #slab = new Slab();
  /** By position. */
  #entries = new SequenceMap<Uint8Array>();
  #last = 0;
  #sizeBytes = 0;
  #applied: Index = 0;

  /** The limits must depend only on replicated state, or the replicas diverge. The newest entry is always kept. */
  constructor(retainEntries: number, retainBytes: () => number) {
    this.#retainEntries = retainEntries;
    this.#retainBytes = retainBytes;
  }

  /** Returns null if the entry is not appended yet or was discarded. It copies, because a view would pin its slab. */
  read(position: number): Uint8Array | null {
    return this.#entries.get(position)?.slice() ?? null;
  }

  /** Reads from `from` on, or from the oldest entry if that is later. The first entry may exceed `maxBytes`. */
  readRange(from: number, { limit = 1000, maxBytes = 1024 * 1024 } = {}): LogEntry[] {
    const entries: LogEntry[] = [];
    let bytes = 0;
    for (let position = Math.max(from, this.firstPosition()); entries.length < limit; position++) {
      const data = this.#entries.get(position);
      if (!data) break;
      bytes += data.length;
      if (entries.length > 0 && bytes > maxBytes) break;
      entries.push({ position, data: data.slice() });
    }
    return entries;
  }

  /** One more than the last position when the log is empty. */
  firstPosition(): number {
    return this.#last - this.#entries.size + 1;
  }

  /** 0 before the first append. */
  lastPosition(): number {
    return this.#last;
  }

  sizeBytes(): number {
    return this.#sizeBytes;
  }

  getLastAppliedIndex(): Index {
    return this.#applied;
  }

  applyOperation({ data }: RaftOperation, index: Index): Uint8Array {
    invariant(index > this.#applied, "an operation is applied out of order");
    this.#applied = index;
    if (data[0] !== APPEND) return encodeMachineRefusal("malformed", "These bytes are no log operation");
    this.#append(data.subarray(1));
    const entries = this.#entries;
    const retainBytes = this.#retainBytes();
    while (entries.size > 1 && (this.#sizeBytes > retainBytes || entries.size > this.#retainEntries)) {
      const first = this.firstPosition();
      this.#sizeBytes -= present(entries.get(first), "the oldest entry").length;
      entries.delete(first);
    }
    return encodeAccepted(LOG_RESULT, { type: "appended", position: this.#last });
  }

  #append(entry: Uint8Array): void {
    const copy = this.#slab.allocate(entry.length);
    copy.set(entry);
    this.#entries.set(++this.#last, copy);
    this.#sizeBytes += entry.length;
  }

  /** Entries are immutable, so a list of them captures the state. */
  createSnapshot(_index: Index): Iterable<Uint8Array> {
    return snapshotPieces(this.firstPosition(), Array.from(this.#entries, ([, entry]) => entry));
  }

  restoreFromSnapshot(index: Index): SnapshotRestore {
    const log = new LogMachine(this.#retainEntries, this.#retainBytes);
    let last = -1;
    return {
      piece: (data) => {
        const piece = decode(PIECE, data);
        if (!piece) throw badSnapshotError("a piece is damaged");
        if ((piece.type === "header") !== (last === -1)) {
          throw badSnapshotError("a piece has an unexpected type for a log");
        }
        if (piece.type === "header") {
          if (piece.format !== SNAPSHOT_FORMAT || piece.first < 1) {
            throw badSnapshotError("its header is not that of a log");
          }
          log.#last = piece.first - 1;
          last = piece.last;
          return;
        }
        if (piece.first !== log.#last + 1) throw badSnapshotError("a piece is out of order");
        for (const entry of piece.entries) log.#append(byteStringToBytes(entry));
      },
      done: () => {
        if (log.#last !== last) throw badSnapshotError(`it ends before position ${last}`);
        this.#entries = log.#entries;
        this.#last = last;
        this.#sizeBytes = log.#sizeBytes;
        this.#applied = index;
      },
    };
  }
}

function* snapshotPieces(first: number, all: readonly Uint8Array[]): Iterable<Uint8Array> {
  yield encode(PIECE, { type: "header", format: SNAPSHOT_FORMAT, first, last: first + all.length - 1 });
  for (let at = 0; at < all.length;) {
    const entries: ByteString[] = [];
    let bytes = 0;
    for (const entry of all.slice(at, at + ENTRIES_PER_PIECE)) {
      entries.push(bytesToByteString(entry));
      bytes += entry.length;
      if (bytes >= PIECE_BYTES) break;
    }
    yield encode(PIECE, { type: "entries", first: first + at, entries });
    at += entries.length;
  }
}

export function encodeLogOperation({ data }: { readonly type: "append"; readonly data: Uint8Array }): Uint8Array {
  const bytes = new Uint8Array(1 + data.length);
  bytes[0] = APPEND;
  bytes.set(data, 1);
  return bytes;
}

/** @throws {RangeError} If the bytes are not a log result. */
export function decodeLogResult(data: Uint8Array): ValueOf<typeof LOG_RESULT> | MachineRefusal {
  return decodeResult(LOG_RESULT, data);
}
