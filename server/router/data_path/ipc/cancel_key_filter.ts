/**
 * A counting filter of the cancel keys of all loops' sessions. It has rare false positives and no false negatives, so
 * it saves a search of the sessions for almost every unknown key.
 *
 * @module
 */
import { createHmac } from "node:crypto";
import type { CancelRequest } from "../wire/startup.ts";

/** The size of the shared array. */
export const KEY_SLOTS = 65_536;
export const KEY_SECRET_BYTES = 32;

/** One thread's handle on the filter. */
export class CancelKeyFilter {
  constructor(private readonly counts: Int32Array, private readonly secret: Uint8Array) {}

  add(key: CancelRequest): void {
    Atomics.add(this.counts, this.#slotOf(key), 1);
  }

  remove(key: CancelRequest): void {
    Atomics.sub(this.counts, this.#slotOf(key), 1);
  }

  mayContain(key: CancelRequest): boolean {
    return Atomics.load(this.counts, this.#slotOf(key)) > 0;
  }

  /**
   * Any client can tell whether a slot is in use, because that exempts its request from the rate limit. If it could also
   * compute which keys share that slot, it would have to guess only among those.
   */
  #slotOf({ pid, key }: CancelRequest): number {
    return createHmac("sha256", this.secret).update(`${pid} ${key}`).digest().readUInt32BE() % KEY_SLOTS;
  }
}
