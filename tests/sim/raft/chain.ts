import { present } from "../../../base/mod.ts";

/**
 * A doubly linked list of the numbers 0 to `length - 1`. Numbers are removed, and restored in reverse order. `length`
 * is the sentinel.
 */
export interface IndexChain {
  readonly length: number;
  readonly next: Int32Array;
  readonly previous: Int32Array;
}

/**
 * Makes a chain of all numbers below a bound.
 *
 * @param length The bound.
 */
export function createChain(length: number): IndexChain {
  const next = Int32Array.from({ length: length + 1 }, (_, i) => i + 1);
  const previous = Int32Array.from({ length: length + 1 }, (_, i) => i - 1);
  next[length] = 0;
  previous[0] = length;
  return { length, next, previous };
}

/**
 * Returns the first number.
 *
 * @returns The first number, or `length` when there is none.
 */
export function firstInChain(chain: IndexChain): number {
  return nextInChain(chain, chain.length);
}

/**
 * Returns the next number.
 *
 * @returns The next one, or `length` at the end.
 */
export function nextInChain(chain: IndexChain, number: number): number {
  return present(chain.next[number], "the next number of a chain");
}

export function removeFromChain(chain: IndexChain, number: number): void {
  const { next, previous } = chain;
  const before = present(previous[number], "the number before");
  const behind = nextInChain(chain, number);
  next[before] = behind;
  previous[behind] = before;
}

/**
 * Restores the number that was removed last.
 *
 * @param number The number. Its links still point to its neighbours.
 */
export function restoreToChain(chain: IndexChain, number: number): void {
  const { next, previous } = chain;
  next[present(previous[number], "the number before")] = number;
  previous[nextInChain(chain, number)] = number;
}
