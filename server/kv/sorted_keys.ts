import { present } from "../../base/mod.ts";
import type { ByteString } from "../../raft/node/mod.ts";

/** The maximum number of keys per block; a full block is split. */
const BLOCK_KEYS = 512;

/** A half-open range of keys. */
export interface KeySpan {
  /** The inclusive start. */
  readonly start: ByteString;
  /** The exclusive end; null for unbounded. */
  readonly end: ByteString | null;
}

/** Binary search: the first position from `low` to `high` at which `isBefore` no longer holds. */
export function bisect(low: number, high: number, isBefore: (position: number) => boolean): number {
  while (low < high) {
    const middle = Math.floor((low + high) / 2);
    if (isBefore(middle)) low = middle + 1;
    else high = middle;
  }
  return low;
}

/**
 * A sorted set of keys, stored in blocks of a few hundred. An insertion shifts one block instead of a million keys, and
 * iteration reads contiguous memory.
 */
export class SortedKeys {
  size = 0;
  /** No block is empty. */
  readonly #blocks: ByteString[][] = [];

  /** Returns false if the key was there. */
  insert(key: ByteString): boolean {
    const { index, offset } = this.#find(key);
    const block = this.#blocks[index];
    if (block?.[offset] === key) return false;
    this.size += 1;
    // Do not split the last block for an append: ascending inserts would leave every block half empty.
    if (!block || offset === BLOCK_KEYS && index === this.#blocks.length - 1) {
      this.#blocks.push([key]);
      return true;
    }
    block.splice(offset, 0, key);
    if (block.length > BLOCK_KEYS) this.#blocks.splice(index + 1, 0, block.splice(BLOCK_KEYS / 2));
    return true;
  }

  /** Removes a span of keys and returns them in order. */
  removeSpan(span: KeySpan): ByteString[] {
    const removed = [...this.keys(span)];
    this.size -= removed.length;
    const { index: first, offset } = this.#find(span.start);
    let end = first;
    for (let left = removed.length; left > 0; end++) {
      left -= present(this.#blocks[end], "a block").splice(end === first ? offset : 0, left).length;
    }
    // Backwards, so that dropping a block does not move those that are still to be visited.
    while (end > first) this.#rebalance(--end);
    return removed;
  }

  /** Counts the keys of a span without visiting each. */
  count({ start, end }: KeySpan): number {
    return Math.max(0, (end === null ? this.size : this.#rank(end)) - this.#rank(start));
  }

  /** Iterates over a span in order. The set must not change meanwhile. */
  *keys({ start, end }: KeySpan): Generator<ByteString, void> {
    for (let { index, offset } = this.#find(start); index < this.#blocks.length; index++, offset = 0) {
      const block = present(this.#blocks[index], "a block");
      for (; offset < block.length; offset++) {
        const key = present(block[offset], "a key");
        if (end !== null && key >= end) return;
        yield key;
      }
    }
  }

  keysAfter(key: ByteString): Iterable<ByteString> {
    return this.keys({ start: key + "\0", end: null });
  }

  /** A key's position or insertion point: in the last block that begins at or before it, else in the first. */
  #find(key: ByteString): { index: number; offset: number } {
    const index = bisect(1, this.#blocks.length, (at) => present(this.#blocks[at]?.[0], "a key") <= key) - 1;
    const block = this.#blocks[index] ?? [];
    return { index, offset: bisect(0, block.length, (at) => present(block[at], "a key") < key) };
  }

  #rank(key: ByteString): number {
    const { index, offset } = this.#find(key);
    return this.#blocks.slice(0, index).reduce((sum, { length }) => sum + length, offset);
  }

  /** Drops an empty block, and joins a small one to a neighbour. */
  #rebalance(index: number): void {
    const { length } = present(this.#blocks[index], "a block");
    if (length === 0) return void this.#blocks.splice(index, 1);
    const left = Math.max(0, index - 1);
    const [into, from] = this.#blocks.slice(left, left + 2);
    if (length >= BLOCK_KEYS / 4 || !into || !from || into.length + from.length > BLOCK_KEYS / 2) return;
    this.#blocks.splice(left, 2, [...into, ...from]);
  }
}

/** Merges two sorted lists of keys, in order and without duplicates. */
export function* mergeSorted(
  left: Iterable<ByteString>,
  right: Iterable<ByteString>,
): Generator<ByteString, void, undefined> {
  const rights = right[Symbol.iterator]();
  let next = rights.next();
  for (const key of left) {
    while (!next.done && next.value < key) {
      yield next.value;
      next = rights.next();
    }
    if (!next.done && next.value === key) next = rights.next();
    yield key;
  }
  while (!next.done) {
    yield next.value;
    next = rights.next();
  }
}
