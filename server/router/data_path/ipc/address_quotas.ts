/**
 * Limits what unauthenticated clients can occupy, in total and for each address, so that one address can't lock the
 * others out. The counters are shared by all loops.
 *
 * @module
 */
import { ipBytes } from "../../../../base/mod.ts";

/** Each has a row of `quotas`: one word for the total, and one for each address slot. */
const QUOTAS = [
  /** Clients that have not sent a startup packet yet. */
  "opening",
  /** Sessions in the waiting room. */
  "waiting",
  /** Sessions that are connected to a server but not yet authenticated. */
  "logins",
  /** This second's cancel requests with keys that this router has not seen. */
  "cancels",
] as const;

type Quota = typeof QUOTAS[number];

const QUOTA_SLOTS = 16_384;
/** The total follows the address slots in each row. */
const TOTAL_SLOT = QUOTA_SLOTS;
/** The size of the shared array. */
export const QUOTA_WORDS = QUOTAS.length * (1 + QUOTA_SLOTS);
export const MAX_UNKNOWN_CANCELS_PER_S = 200;
export const MAX_ADDRESS_CANCELS_PER_S = 50;
/** A client with one IPv6 address can use its whole /64. */
const NETWORK_BYTES = 8;
/** In a rate counter the low bits hold the count and the high bits the second. Both limits must fit the low bits. */
const RATE_BITS = 10;
const RATE_MASK = (1 << RATE_BITS) - 1;
const SECOND_MASK = (1 << (31 - RATE_BITS)) - 1;

/** One thread's handle on the quotas. */
export class AddressQuotas {
  constructor(private readonly memory: { readonly quotas: Int32Array; readonly seed: number }) {}

  /** Hashes an address to its quota slot. A fixed number of slots bounds the memory; colliding addresses share one. */
  slotOf(host: string): number {
    return seededHash(this.memory.seed, ipBytes(host)?.subarray(0, NETWORK_BYTES) ?? []) % QUOTA_SLOTS;
  }

  /**
   * Takes one unit of a quota, if this address holds fewer units than are free. So one address gets half of `limit`,
   * two get a third each, and some are left for the next.
   */
  claim(quota: Quota, slot: number, limit: number): boolean {
    const { quotas } = this.memory;
    const freeUnits = limit - this.count(quota);
    if (!claimUnit(quotas, wordOf(quota, slot), freeUnits)) return false;
    if (claimUnit(quotas, wordOf(quota, TOTAL_SLOT), limit)) return true;
    // Another thread has taken the last unit meanwhile, so undo the address's claim.
    Atomics.sub(quotas, wordOf(quota, slot), 1);
    return false;
  }

  /** Whether {@linkcode claim} would succeed. */
  canClaim(quota: Quota, slot: number, limit: number): boolean {
    return Atomics.load(this.memory.quotas, wordOf(quota, slot)) < limit - this.count(quota);
  }

  /** How many units are taken in all. */
  count(quota: Quota): number {
    return Atomics.load(this.memory.quotas, wordOf(quota, TOTAL_SLOT));
  }

  /** Returns a unit. Call it exactly once for each successful `claim`, with the same slot. */
  release(quota: Quota, slot: number): void {
    Atomics.sub(this.memory.quotas, wordOf(quota, slot), 1);
    Atomics.sub(this.memory.quotas, wordOf(quota, TOTAL_SLOT), 1);
  }

  /** Counts a cancel request with an unknown key. Returns false if a rate limit is reached. */
  claimCancel(slot: number, nowMs: number): boolean {
    const { quotas } = this.memory;
    const second = Math.floor(nowMs / 1000) & SECOND_MASK;
    // The address comes first, so that requests beyond its own limit do not use up the total.
    return claimRate(quotas, wordOf("cancels", slot), second, MAX_ADDRESS_CANCELS_PER_S) &&
      claimRate(quotas, wordOf("cancels", TOTAL_SLOT), second, MAX_UNKNOWN_CANCELS_PER_S);
  }
}

/** FNV-1a with a seed. */
function seededHash(seed: number, bytes: Iterable<number>): number {
  let value = seed;
  for (const byte of bytes) value = Math.imul(value ^ byte, 0x01000193);
  // Mix in the high bits: the low bits of a product depend only on the factors' low bits.
  return (value ^ (value >>> 15)) >>> 0;
}

/** Returns the index in `quotas` of an address slot's count, or of the total. */
function wordOf(quota: Quota, slot: number): number {
  return QUOTAS.indexOf(quota) * (1 + QUOTA_SLOTS) + slot;
}

/** Increments a shared counter, unless it has reached `limit`. */
export function claimUnit(words: Int32Array, word: number, limit: number): boolean {
  if (Atomics.add(words, word, 1) < limit) return true;
  Atomics.sub(words, word, 1);
  return false;
}

/** Increments this second's count. Returns false if it has reached `limit`. */
function claimRate(words: Int32Array, word: number, second: number, limit: number): boolean {
  for (;;) {
    const old = Atomics.load(words, word);
    const isSameSecond = (old >>> RATE_BITS) === second;
    const count = isSameSecond ? old & RATE_MASK : 0;
    if (count >= limit) return false;
    const next = (second << RATE_BITS) | (count + 1);
    if (Atomics.compareExchange(words, word, old, next) === old) return true;
  }
}
