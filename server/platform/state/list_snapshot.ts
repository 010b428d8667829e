/**
 * Snapshots of large collections. They are encoded piece by piece as Raft reads them, so that no single step blocks the
 * event loop for long.
 *
 * @module
 */
import { decodeIfValid, encodeAs, type Format, listOf, recordOf, VARINT } from "../../../base/mod.ts";
import type { SnapshotRestore } from "../../../raft/mod.ts";
import { badSnapshotError, PIECE_BYTES } from "../../../raft/node/mod.ts";

const SNAPSHOT_VERSION = 1;

/**
 * Groups items, in their order. A batch ends before the item that would take it beyond `maxBytes`, but an oversized
 * item gets a batch of its own. An empty input yields one empty batch, so that a snapshot always has a header.
 */
export function* batchesOf<T>(items: Iterable<T>, sizeOf: (item: T) => number, maxBytes: number): Generator<T[]> {
  let batch: T[] = [];
  let bytes = 0;
  for (const item of items) {
    if (batch.length > 0 && bytes + sizeOf(item) > maxBytes) {
      yield batch;
      batch = [];
      bytes = 0;
    }
    batch.push(item);
    bytes += sizeOf(item);
  }
  yield batch;
}

/**
 * The snapshot of a state that is too large to be encoded at once: a header, and a long list of immutable items. Every
 * piece has the header, and says where in the list it belongs.
 */
export class ListSnapshot<Header, Item> {
  readonly #pieceFormat;

  /** `sizeOf` must be positive even for an empty item, because it also bounds the time to encode a piece. */
  constructor(header: Format<Header>, item: Format<Item>, private readonly sizeOf: (item: Item) => number) {
    // `count` is the length of the whole list, and `first` the position of this piece's first item in it.
    this.#pieceFormat = recordOf({ version: VARINT, header, count: VARINT, first: VARINT, items: listOf(item) });
  }

  /** Encodes each piece when it is read, so `allItems` must be a copy that no later operation changes. */
  *pieces(header: Header, count: number, allItems: Iterable<Item>): Generator<Uint8Array> {
    let first = 0;
    for (const items of batchesOf(allItems, this.sizeOf, PIECE_BYTES)) {
      yield encodeAs(this.#pieceFormat, { version: SNAPSHOT_VERSION, header, count, first, items });
      first += items.length;
    }
  }

  /** Calls `add` for each item in order, and `done` with the header. Throws if a piece is damaged or missing. */
  restore(add: (item: Item) => void, done: (header: Header) => void): SnapshotRestore {
    let added = 0;
    let last: { readonly header: Header; readonly count: number } | null = null;
    return {
      piece: (data) => {
        const piece = decodeIfValid(this.#pieceFormat, data);
        if (piece?.version !== SNAPSHOT_VERSION) {
          throw badSnapshotError("a chunk is corrupted or has an unsupported version");
        }
        if (piece.first !== added) throw badSnapshotError("a chunk is out of order");
        for (const item of piece.items) add(item);
        added += piece.items.length;
        last = piece;
      },
      done: () => {
        if (last?.count !== added) throw badSnapshotError(`the data is truncated after ${added} items`);
        done(last.header);
      },
    };
  }
}
