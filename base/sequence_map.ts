/**
 * A ring-buffer map for hot paths, which avoids the garbage collection cost of a `Map` with short-lived entries.
 *
 * @module
 */

const INITIAL_CAPACITY = 64;
/** A larger capacity is released when the map becomes empty. */
const MAX_IDLE_CAPACITY = 1024;

/**
 * A map whose keys are dense, increasing sequence numbers, such as those of requests in flight.
 *
 * A `Map` with short-lived entries often allocates a new table, and each table points to its successor. Once one table
 * reaches V8's old generation, all later tables survive minor collections, are copied twice, and stay until a full
 * collection. This map reuses one ring buffer that covers the range from the lowest key to the highest.
 * Its memory grows with that range, not with the number of entries. Keys must be non-negative integers.
 *
 * For example, the keys 6, 7 and 9 with a capacity of 4 (first = 6, end = 10):
 *
 *     slot  0  1  2  3
 *     key   -  9  6  7
 */
export class SequenceMap<T extends object> {
  /** The slot of a value is its key modulo the capacity. */
  #slots = createSlots<T>(INITIAL_CAPACITY);
  #size = 0;
  /** All keys are in the range [first, end). */
  #first = 0;
  #end = 0;

  get size(): number {
    return this.#size;
  }

  /** The lowest key, or undefined if the map is empty. */
  get lowest(): number | undefined {
    return this.#size > 0 ? this.#first : undefined;
  }

  get(key: number): T | undefined {
    return key >= this.#first && key < this.#end ? this.#slots[key % this.#slots.length] : undefined;
  }

  set(key: number, value: T): void {
    const first = this.#size === 0 ? key : Math.min(this.#first, key);
    const end = this.#size === 0 ? key + 1 : Math.max(this.#end, key + 1);
    // Grow before updating the range, because the entries are copied by their old range.
    if (end - first > this.#slots.length) this.#grow(end - first);
    this.#first = first;
    this.#end = end;
    if (this.get(key) === undefined) this.#size++;
    this.#slots[key % this.#slots.length] = value;
  }

  delete(key: number): void {
    if (key < this.#first || key >= this.#end) return;
    this.#clear(key);
    this.#trim();
  }

  /** Deletes all entries with a key below `limit`. */
  dropBelow(limit: number): void {
    const end = Math.min(limit, this.#end);
    for (let key = this.#first; key < end; key++) this.#clear(key);
    this.#trim();
  }

  /** Iterates in key order. Entries may be deleted during the iteration. */
  *[Symbol.iterator](): IterableIterator<[number, T]> {
    for (let key = this.#first; key < this.#end; key++) {
      const value = this.#slots[key % this.#slots.length];
      if (value !== undefined) yield [key, value];
    }
  }

  /** Moves the entries to a buffer whose size is the next power of two. */
  #grow(minCapacity: number): void {
    const slots = createSlots<T>(2 ** Math.ceil(Math.log2(minCapacity)));
    for (let key = this.#first; key < this.#end; key++) slots[key % slots.length] = this.get(key);
    this.#slots = slots;
  }

  #clear(key: number): void {
    if (this.get(key) === undefined) return;
    this.#slots[key % this.#slots.length] = undefined;
    this.#size--;
  }

  /** Advances `first` past empty slots. */
  #trim(): void {
    if (this.#size > 0) {
      while (this.get(this.#first) === undefined) this.#first++;
      return;
    }
    this.#first = this.#end;
    if (this.#slots.length > MAX_IDLE_CAPACITY) this.#slots = createSlots(INITIAL_CAPACITY);
  }
}

function createSlots<T>(capacity: number): (T | undefined)[] {
  return new Array(capacity).fill(undefined);
}
