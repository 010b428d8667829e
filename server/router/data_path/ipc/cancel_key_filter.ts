/**
 * A counting filter of the cancel keys of all loops' sessions. It has rare false positives and no false negatives, so
 * it saves a search of the sessions for almost every unknown key.
 *
 * @module
 */
import { bytesOfRawText } from "../../../../pg/protocol/mod.ts";
import type { CancelRequest } from "../wire/startup.ts";
import { seededHash } from "./seeded_hash.ts";

/** The size of the shared array. */
export const KEY_SLOTS = 65_536;

/** One thread's handle on the filter. */
export class CancelKeyFilter {
  constructor(private readonly counts: Int32Array) {}

  add(key: CancelRequest): void {
    Atomics.add(this.counts, keySlotOf(key), 1);
  }

  remove(key: CancelRequest): void {
    Atomics.sub(this.counts, keySlotOf(key), 1);
  }

  mayContain(key: CancelRequest): boolean {
    return Atomics.load(this.counts, keySlotOf(key)) > 0;
  }
}

function keySlotOf({ pid, key }: CancelRequest): number {
  return seededHash(pid, bytesOfRawText(key)) % KEY_SLOTS;
}
