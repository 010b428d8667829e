const INITIAL_CAPACITY = 64;
/** A larger capacity is released when the map becomes empty. */
const MAX_IDLE_CAPACITY = 1024;

/** A map whose keys are dense, increasing sequence numbers, such as those of requests in flight. */
export interface SequenceMap<T extends object> {
  readonly size: number;
  /** The lowest key, or undefined if the map is empty. */
  readonly lowest: number | undefined;
  get(number: number): T | undefined;
  set(number: number, value: T): void;
  delete(number: number): void;
  /** Deletes all entries with a key below `number`. */
  dropBelow(number: number): void;
  /** Iterates in key order. Entries may be deleted during the iteration. */
  [Symbol.iterator](): IterableIterator<[number, T]>;
}

/**
 * Creates a map keyed by sequence numbers.
 *
 * A `Map` with short-lived entries often allocates a new table, and each table points to its successor. Once one
 * table reaches V8's old generation, all later tables survive minor collections, are copied twice, and stay until a
 * full collection. This map reuses one ring buffer that covers the range from the lowest key to the highest.
 *
 * @returns An empty map.
 *
 * @example Usage
 * ```ts
 * import { createSequenceMap } from "./sequence_map.ts";
 *
 * const underWay = createSequenceMap<{ name: string }>();
 * underWay.set(7, { name: "seven" });
 * underWay.set(8, { name: "eight" });
 * underWay.delete(7);
 * if (underWay.lowest !== 8) throw new Error("Eight is left");
 * ```
 */
export function createSequenceMap<T extends object>(): SequenceMap<T> {
  // The slot of a value is its key modulo the capacity.
  let slots = makeSlots<T>(INITIAL_CAPACITY);
  let size = 0;
  // All keys are in the range [first, end).
  let first = 0;
  let end = 0;

  /** Advances `first` past empty slots. */
  function trim(): void {
    if (size > 0) {
      while (slots[first % slots.length] === undefined) first++;
      return;
    }
    first = end;
    if (slots.length > MAX_IDLE_CAPACITY) slots = makeSlots(INITIAL_CAPACITY);
  }

  function clear(number: number): void {
    const at = number % slots.length;
    if (slots[at] === undefined) return;
    slots[at] = undefined;
    size--;
  }

  return {
    get size(): number {
      return size;
    },
    get lowest(): number | undefined {
      return size > 0 ? first : undefined;
    },
    get: (number) => number >= first && number < end ? slots[number % slots.length] : undefined,
    set(number, value): void {
      const from = size === 0 ? number : Math.min(first, number);
      const to = size === 0 ? number + 1 : Math.max(end, number + 1);
      if (to - from > slots.length) {
        const former = slots;
        slots = makeSlots(2 ** Math.ceil(Math.log2(to - from)));
        for (let one = first; one < end; one++) {
          slots[one % slots.length] = former[one % former.length];
        }
      }
      first = from;
      end = to;
      const at = number % slots.length;
      if (slots[at] === undefined) size++;
      slots[at] = value;
    },
    delete(number): void {
      if (number < first || number >= end) return;
      clear(number);
      trim();
    },
    dropBelow(number): void {
      const to = Math.min(number, end);
      for (let one = first; one < to; one++) clear(one);
      trim();
    },
    *[Symbol.iterator](): IterableIterator<[number, T]> {
      for (let number = first; number < end; number++) {
        const value = slots[number % slots.length];
        if (value !== undefined) yield [number, value];
      }
    },
  };
}

function makeSlots<T>(capacity: number): (T | undefined)[] {
  return new Array(capacity).fill(undefined);
}
