import { ipBytes } from "../../../base/mod.ts";

/** The quotas. Each is counted in total and per client address. */
export const QUOTAS = [
  /** Clients that have not sent a startup packet yet. */
  "opening",
  /** Sessions in the waiting room. */
  "waiting",
  /** Sessions that are connected to a server but not yet authenticated. */
  "logins",
] as const;

/** One of {@linkcode QUOTAS}. */
export type Quota = typeof QUOTAS[number];

/**
 * Counters per client address, in memory shared by all loops. Addresses are hashed to a fixed number of slots, which
 * bounds the memory. Addresses that collide count as one.
 */
export interface AddressQuotas {
  /** The slot of an address. An IPv6 /64 network counts as one address. */
  slotOf(host: string): number;
  /**
   * Takes one unit of a quota, if this address has fewer than are free. So one address gets half of `inAll`, two get a
   * third each, and some are left for the next.
   */
  claim(quota: Quota, slot: number, inAll: number): boolean;
  /** How many units are taken in all. */
  count(quota: Quota): number;
  /** Releases one unit. */
  release(quota: Quota, slot: number): void;
  /** Counts a cancel request with an unknown key. Returns false if the rate limit is reached. */
  claimCancel(slot: number, nowMs: number): boolean;
}

/** The total rate limit for cancel requests with keys that this router has not seen. */
export const MAX_UNKNOWN_CANCELS_PER_S = 200;
/** The same limit for one address. */
export const MAX_ADDRESS_CANCELS_PER_S = 50;

const SLOTS = 16_384;
/** A client with one IPv6 address can use its whole /64. */
const NETWORK_BYTES = 8;
const SEED = 0;
/** Counts of this second's unknown cancel requests: one word in all, then one for each slot. */
const CANCELS = 1;
const COUNTS = CANCELS + 1 + SLOTS;
const WORDS = COUNTS + QUOTAS.length * (1 + SLOTS);

/** The size of the counters in shared memory. */
export const ADDRESS_QUOTAS_BYTES: number = 4 * WORDS;

/** In a rate counter the low bits hold the count and the high bits the second. */
const RATE_BITS = 10;
const RATE_MASK = (1 << RATE_BITS) - 1;
const SECOND_MASK = (1 << (31 - RATE_BITS)) - 1;

/**
 * Opens the counters in the loops' shared memory.
 *
 * @param memory The memory.
 * @param offset The byte offset of the counters.
 */
export function openAddressQuotas(
  memory: SharedArrayBuffer,
  offset: number,
): AddressQuotas {
  const words = new Int32Array(memory, offset, WORDS);
  // With a random seed, an attacker cannot predict collisions.
  const drawn = crypto.getRandomValues(new Int32Array(1))[0] ?? 0;
  Atomics.compareExchange(words, SEED, 0, drawn | 1);
  const seed = Atomics.load(words, SEED);
  const baseOf = (quota: Quota): number =>
    COUNTS + QUOTAS.indexOf(quota) * (1 + SLOTS);
  const take = (word: number, limit: number): boolean => {
    if (Atomics.add(words, word, 1) < limit) return true;
    Atomics.sub(words, word, 1);
    return false;
  };
  return {
    slotOf: (host) => {
      const bytes = ipBytes(host) ?? new Uint8Array();
      return seededHash(seed, bytes.subarray(0, NETWORK_BYTES)) % SLOTS;
    },
    claim: (quota, slot, inAll) => {
      const base = baseOf(quota);
      if (!take(base + 1 + slot, inAll - Atomics.load(words, base))) {
        return false;
      }
      if (take(base, inAll)) return true;
      Atomics.sub(words, base + 1 + slot, 1);
      return false;
    },
    count: (quota) => Atomics.load(words, baseOf(quota)),
    release: (quota, slot) => {
      const base = baseOf(quota);
      Atomics.sub(words, base + 1 + slot, 1);
      Atomics.sub(words, base, 1);
    },
    claimCancel: (slot, nowMs) => {
      const second = Math.floor(nowMs / 1000) & SECOND_MASK;
      return takeRate(
        words,
        CANCELS + 1 + slot,
        second,
        MAX_ADDRESS_CANCELS_PER_S,
      ) && takeRate(words, CANCELS, second, MAX_UNKNOWN_CANCELS_PER_S);
    },
  };
}

/** Increments this second's count. Returns false if it has reached `limit`. */
function takeRate(
  words: Int32Array,
  word: number,
  second: number,
  limit: number,
): boolean {
  for (;;) {
    const old = Atomics.load(words, word);
    const count = old >>> RATE_BITS === second ? old & RATE_MASK : 0;
    if (count >= limit) return false;
    const next = (second << RATE_BITS) | (count + 1);
    if (Atomics.compareExchange(words, word, old, next) === old) return true;
  }
}

/** FNV-1a with a seed. */
export function seededHash(seed: number, bytes: Uint8Array): number {
  let value = seed;
  for (const byte of bytes) value = Math.imul(value ^ byte, 0x01000193);
  // Mix in the high bits: the low bits of a product depend only on the factors' low bits.
  return (value ^ (value >>> 15)) >>> 0;
}
