import { type HostPort, ipBytes } from "../../../base/mod.ts";
import { PORT_KINDS, type PortKind } from "./messages.ts";
import { decodeAddress, encodeAddress } from "./sockets.ts";

/** The maximum number of loops of a router. */
const MAX_LOOPS = 64;
/** The capacity of each loop's handover queue. */
const RING_SLOTS = 64;
/** The socket, the port kind and the length of the address. */
const SLOT_WORDS = 3;
const ADDRESS_BYTES = 28;
const SLOT_BYTES = 4 * SLOT_WORDS + ADDRESS_BYTES;

const LOOPS = 0;
const PLACED = 1;
const TURN = 2;
const HEAD_WORDS = 3;

const CLIENTS = 0;
const PUT = 1;
const TAKEN = 2;
const WAKE_FD = 3;
const LOOP_WORDS = 4;

const COUNTER_WORDS = HEAD_WORDS + MAX_LOOPS * LOOP_WORDS;
const RING_BYTES = RING_SLOTS * SLOT_BYTES;
const ADDRESSES_AT = 4 * COUNTER_WORDS + MAX_LOOPS * RING_BYTES;
/** Counts of this second's unknown cancel requests: one word in all, then one for each slot. */
const CANCELS = 1;
const QUOTA_SLOTS = 16_384;
const COUNTS = CANCELS + 1 + QUOTA_SLOTS;

/** The quotas. Each is counted in total and per client address. */
const QUOTAS = [
  /** Clients that have not sent a startup packet yet. */
  "opening",
  /** Sessions in the waiting room. */
  "waiting",
  /** Sessions that are connected to a server but not yet authenticated. */
  "logins",
] as const;

const WORDS = COUNTS + QUOTAS.length * (1 + QUOTA_SLOTS);

/** The size of the counters in shared memory. */
export const ADDRESS_QUOTAS_BYTES: number = 4 * WORDS;

const KEYS_AT = ADDRESSES_AT + ADDRESS_QUOTAS_BYTES;

/** The total rate limit for cancel requests with keys that this router has not seen. */
export const MAX_UNKNOWN_CANCELS_PER_S = 200;
/** The same limit for one address. */
export const MAX_ADDRESS_CANCELS_PER_S = 50;

/** A client with one IPv6 address can use its whole /64. */
const NETWORK_BYTES = 8;
const SEED = 0;

/** In a rate counter the low bits hold the count and the high bits the second. */
const RATE_BITS = 10;
const RATE_MASK = (1 << RATE_BITS) - 1;
const SECOND_MASK = (1 << (31 - RATE_BITS)) - 1;

const KEY_SLOTS = 65_536;

/** The size of the filter in shared memory. */
export const CANCEL_KEYS_BYTES: number = 4 * KEY_SLOTS;

/** A client that one loop accepted and another serves. */
export interface HandedClient {
  readonly fd: number;
  readonly door: PortKind;
  readonly from: HostPort;
}

/** The counters and client handover queues that all loops share. */
export interface SharedState {
  readonly memory: SharedArrayBuffer;
  /** The quotas per client address. */
  readonly quotas: AddressQuotas;
  /** The cancel keys of all unencrypted sessions. */
  readonly keys: CancelKeyFilter;
  /** The number of loops that serve clients. */
  loops(): number;
  /** Registers the next loop, with the eventfd that signals handed clients to it. */
  addLoop(wakeFd: number): void;
  /** The eventfd that signals handed clients to a loop. */
  wakeFd(loop: number): number;
  /** The number of clients of each loop. */
  clients(): number[];
  /** Picks the least loaded loop whose queue has room, and counts a client for it. */
  assignClient(): number;
  /** Decrements a loop's client count. */
  releaseClient(loop: number): void;
  /** Counts a session that has or awaits a server. Returns false if that exceeds `limit`. */
  claimSession(limit: number): boolean;
  releaseSession(): void;
  /** Returns the next round-robin index below `count`. */
  nextRoundRobin(count: number): number;
  /** Queues a client for the loop that was picked for it. Only the first loop calls this. */
  hand(loop: number, handed: HandedClient): void;
  /** Dequeues a handed client; null if there is none. Only the queue's own loop calls this. */
  take(loop: number): HandedClient | null;
}

/**
 * Opens the memory that a router's loops share.
 *
 * @param memory The buffer from another thread. A new one is allocated if omitted.
 * @returns The shared state.
 */
export function openSharedState(
  memory: SharedArrayBuffer = new SharedArrayBuffer(
    KEYS_AT + CANCEL_KEYS_BYTES,
  ),
): SharedState {
  const words = new Int32Array(memory, 0, COUNTER_WORDS);
  const at = (loop: number, word: number): number =>
    HEAD_WORDS + loop * LOOP_WORDS + word;
  const read = (word: number): number => Atomics.load(words, word);
  const claim = (word: number, limit: number): boolean => {
    if (Atomics.add(words, word, 1) < limit) return true;
    Atomics.sub(words, word, 1);
    return false;
  };
  const slotOf = (loop: number, number: number): DataView => {
    const start = 4 * COUNTER_WORDS + loop * RING_BYTES;
    const slot = (number >>> 0) % RING_SLOTS;
    return new DataView(memory, start + slot * SLOT_BYTES, SLOT_BYTES);
  };
  const isFull = (loop: number): boolean =>
    ((read(at(loop, PUT)) - read(at(loop, TAKEN))) | 0) >= RING_SLOTS;
  return {
    memory,
    quotas: openAddressQuotas(memory, ADDRESSES_AT),
    keys: openCancelKeyFilter(memory, KEYS_AT),
    loops: () => read(LOOPS),
    addLoop: (wakeFd) => {
      Atomics.store(words, at(read(LOOPS), WAKE_FD), wakeFd);
      Atomics.add(words, LOOPS, 1);
    },
    wakeFd: (loop) => read(at(loop, WAKE_FD)),
    clients: () =>
      Array.from(
        { length: read(LOOPS) },
        (_, loop) => read(at(loop, CLIENTS)),
      ),
    assignClient: () => {
      let least = 0;
      for (let loop = 1; loop < read(LOOPS); loop++) {
        const isLess = read(at(loop, CLIENTS)) < read(at(least, CLIENTS));
        if (isLess && !isFull(loop)) least = loop;
      }
      Atomics.add(words, at(least, CLIENTS), 1);
      return least;
    },
    releaseClient: (loop) => {
      Atomics.sub(words, at(loop, CLIENTS), 1);
    },
    claimSession: (limit) => claim(PLACED, limit),
    releaseSession: () => {
      Atomics.sub(words, PLACED, 1);
    },
    nextRoundRobin: (count) => (Atomics.add(words, TURN, 1) >>> 0) % count,
    hand: (loop, handed) => {
      write(slotOf(loop, read(at(loop, PUT))), handed);
      Atomics.add(words, at(loop, PUT), 1);
    },
    take: (loop) => {
      const taken = read(at(loop, TAKEN));
      if (taken === read(at(loop, PUT))) return null;
      const handed = parse(slotOf(loop, taken));
      Atomics.add(words, at(loop, TAKEN), 1);
      return handed;
    },
  };
}

function write(
  slot: DataView,
  { fd, door: portKind, from }: HandedClient,
): void {
  const address = encodeAddress(from) ?? new Uint8Array();
  slot.setInt32(0, fd);
  slot.setInt32(4, PORT_KINDS.indexOf(portKind));
  slot.setInt32(8, address.length);
  for (const [at, byte] of address.entries()) {
    slot.setUint8(4 * SLOT_WORDS + at, byte);
  }
}

function parse(slot: DataView): HandedClient {
  const bytes = new Uint8Array(slot.getInt32(8));
  for (const at of bytes.keys()) bytes[at] = slot.getUint8(4 * SLOT_WORDS + at);
  return {
    fd: slot.getInt32(0),
    door: PORT_KINDS[slot.getInt32(4)] ?? "read_write",
    from: decodeAddress(bytes),
  };
}

/** One of {@linkcode QUOTAS}. */
type Quota = typeof QUOTAS[number];

/**
 * Counters per client address, in memory shared by all loops. Addresses are hashed to a fixed number of slots, which
 * bounds the memory. Addresses that collide count as one.
 */
interface AddressQuotas {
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
    COUNTS + QUOTAS.indexOf(quota) * (1 + QUOTA_SLOTS);
  const take = (word: number, limit: number): boolean => {
    if (Atomics.add(words, word, 1) < limit) return true;
    Atomics.sub(words, word, 1);
    return false;
  };
  return {
    slotOf: (host) => {
      const bytes = ipBytes(host) ?? new Uint8Array();
      return seededHash(seed, bytes.subarray(0, NETWORK_BYTES)) % QUOTA_SLOTS;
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
function seededHash(seed: number, bytes: Uint8Array): number {
  let value = seed;
  for (const byte of bytes) value = Math.imul(value ^ byte, 0x01000193);
  // Mix in the high bits: the low bits of a product depend only on the factors' low bits.
  return (value ^ (value >>> 15)) >>> 0;
}

/**
 * A counting filter of this router's cancel keys, in shared memory. It gives a false positive once in thousands, and
 * never a false negative. It saves the loops a search for each request with an unknown key.
 */
interface CancelKeyFilter {
  add(pid: number, key: string): void;
  remove(pid: number, key: string): void;
  mayHave(pid: number, key: string): boolean;
}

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
  const counts = new Int32Array(memory, offset, KEY_SLOTS);
  const encoder = new TextEncoder();
  const at = (pid: number, key: string): number =>
    seededHash(pid, encoder.encode(key)) % KEY_SLOTS;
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
