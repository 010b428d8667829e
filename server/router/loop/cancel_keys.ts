import { seededHash } from "./address_quotas.ts";

/**
 * A counting filter of this router's cancel keys, in shared memory. It gives a false positive once in thousands, and
 * never a false negative. It saves the loops a search for each request with an unknown key.
 */
export interface CancelKeyFilter {
  add(pid: number, key: string): void;
  remove(pid: number, key: string): void;
  mayHave(pid: number, key: string): boolean;
}

const SLOTS = 65_536;

/** The size of the filter in shared memory. */
export const CANCEL_KEYS_BYTES: number = 4 * SLOTS;

/**
 * Opens the filter in the loops' shared memory.
 *
 * @param memory The memory.
 * @param offset The byte offset of the filter.
 */
export function openCancelKeyFilter(
  memory: SharedArrayBuffer,
  offset: number,
): CancelKeyFilter {
  const counts = new Int32Array(memory, offset, SLOTS);
  const encoder = new TextEncoder();
  const at = (pid: number, key: string): number =>
    seededHash(pid, encoder.encode(key)) % SLOTS;
  return {
    add: (pid, key) => {
      Atomics.add(counts, at(pid, key), 1);
    },
    remove: (pid, key) => {
      Atomics.sub(counts, at(pid, key), 1);
    },
    mayHave: (pid, key) => Atomics.load(counts, at(pid, key)) > 0,
  };
}
