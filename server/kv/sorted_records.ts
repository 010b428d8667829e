/**
 * The ordered map behind the key-value store: a sorted array, split into blocks. It supports prefix scans and cheap
 * point-in-time copies, which a `Map` does not.
 *
 * @module
 */
import { present } from "../../base/mod.ts";
import type { ByteString } from "../../raft/node/mod.ts";

/** The maximum number of records per block; a full block is split. */
const BLOCK_RECORDS = 512;

/** Binary search: the first position from `low` to `high` at which `isBefore` no longer holds. */
export function bisect(low: number, high: number, isBefore: (position: number) => boolean): number {
  while (low < high) {
    const middle = Math.floor((low + high) / 2);
    if (isBefore(middle)) low = middle + 1;
    else high = middle;
  }
  return low;
}

/** A position: a block, its index, and an offset in it. */
interface Position<T> {
  readonly index: number;
  readonly block: T[];
  readonly offset: number;
}

/**
 * Immutable records in the order of their keys, in blocks of a few hundred. An insertion shifts one block instead of a
 * million records, and nothing is ever rehashed.
 *
 *     blocks:  [a c d] [f g] [k m p]
 *
 * A lookup of "g" bisects the blocks by their last keys (d, g, p), and then bisects the block that it found.
 */
export class SortedRecords<T extends { readonly key: ByteString }> {
  /** The number of records. Only this class may write it. */
  size = 0;
  /** No block is empty. */
  readonly #blocks: T[][] = [];

  get(key: ByteString): T | null {
    const { block, offset } = this.#seek(key);
    const record = block[offset];
    return record?.key === key ? record : null;
  }

  /** Adds a record, or replaces the one with its key. */
  set(record: T): void {
    const { index, block, offset } = this.#seek(record.key);
    if (block[offset]?.key === record.key) {
      block[offset] = record;
      return;
    }
    this.size += 1;

    const isFirstRecord = block.length === 0;
    // Only the last block can yield an offset past its last record; see `#find`.
    const appendsToFullBlock = offset === BLOCK_RECORDS;
    if (isFirstRecord || appendsToFullBlock) {
      // Start a new block. With a split, ascending inserts would leave every block half empty.
      this.#blocks.push([record]);
      return;
    }
    block.splice(offset, 0, record);
    if (block.length > BLOCK_RECORDS) {
      const upperHalf = block.splice(BLOCK_RECORDS / 2);
      this.#blocks.splice(index + 1, 0, upperHalf);
    }
  }

  delete(key: ByteString): void {
    const { index, block, offset } = this.#seek(key);
    if (block[offset]?.key !== key) return;
    this.size -= 1;
    block.splice(offset, 1);
    this.#rebalance(index);
  }

  /** Counts the keys with a prefix, without visiting each. */
  count(prefix: ByteString): number {
    const start = this.#rank((key) => key < prefix);
    const end = this.#rank((key) => key < prefix || key.startsWith(prefix));
    return end - start;
  }

  /** Iterates in order. The records must not change meanwhile. */
  *withPrefix(prefix: ByteString): Generator<T, void> {
    const start = this.#seek(prefix);
    for (let index = start.index; index < this.#blocks.length; index++) {
      const offset = index === start.index ? start.offset : 0;
      for (const record of present(this.#blocks[index], "a block").slice(offset)) {
        if (!record.key.startsWith(prefix)) return;
        yield record;
      }
    }
  }

  /** Returns a point-in-time view, which can be iterated once. Only the references to the records are copied. */
  capture(): Iterable<T> {
    return this.#blocks.map((block) => block.slice()).values().flatMap((block) => block);
  }

  /** Finds a key, or the position where it would be inserted. */
  #seek(key: ByteString): Position<T> {
    return this.#find((other) => other < key);
  }

  /** Finds the first key for which `isBefore` is false. If there is none, that is the end of the last block. */
  #find(isBefore: (key: ByteString) => boolean): Position<T> {
    const blocks = this.#blocks;
    const index = bisect(0, blocks.length - 1, (i) => isBefore(present(blocks[i]?.at(-1), "a record").key));
    // An empty map has no blocks, and yields a placeholder that is not part of it.
    const block = blocks[index] ?? [];
    const offset = bisect(0, block.length, (i) => isBefore(present(block[i], "a record").key));
    return { index, block, offset };
  }

  /** Counts the keys for which `isBefore` is true. */
  #rank(isBefore: (key: ByteString) => boolean): number {
    const { index, offset } = this.#find(isBefore);
    return this.#blocks.slice(0, index).reduce((sum, { length }) => sum + length, offset);
  }

  /** Drops an empty block, and joins a small one to a neighbour. */
  #rebalance(index: number): void {
    const { length } = present(this.#blocks[index], "a block");
    if (length === 0) {
      this.#blocks.splice(index, 1);
      return;
    }
    if (length >= BLOCK_RECORDS / 4) return;

    // Pair the block with its predecessor, or the first block with its successor.
    const left = Math.max(0, index - 1);
    const [into, from] = this.#blocks.slice(left, left + 2);
    if (!into || !from) return;
    // Merge only up to half a block, so that the next few inserts do not split the result again.
    if (into.length + from.length > BLOCK_RECORDS / 2) return;
    this.#blocks.splice(left, 2, [...into, ...from]);
  }
}
