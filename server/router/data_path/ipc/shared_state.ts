/**
 * The state that a router's threads share: connection limits, queues of accepted clients, and a filter of cancel keys.
 * It lives in shared memory and is updated with atomic operations, so no loop ever waits for another.
 *
 * @module
 */
import { randomInt } from "node:crypto";
import { type HostPort, ipBytes, present } from "../../../../base/mod.ts";
import { bytesOfRawText } from "../../../../pg/protocol/mod.ts";
import type { CancelRequest } from "../wire/startup.ts";
import { decodeAddress, encodeAddress, MAX_ADDRESS_BYTES } from "../io/libc.ts";

const MAX_LOOPS = 64;

// The words of `counters`: three single ones, and then five rows with a word for each loop.
/** The number of running loops. */
const LOOPS = 0;
/** The sessions that count towards max_connections. */
const SESSIONS = 1;
/** The position of the round robin over the standbys. */
const TURN = 2;
/** The number of a loop's clients. */
const CLIENTS = 3;
/** How many clients were ever put into a loop's queue, and taken from it. Both wrap around. */
const PUT = CLIENTS + MAX_LOOPS;
const TAKEN = PUT + MAX_LOOPS;
/** The second in which a loop's current work began; 0 while it is idle. */
const BUSY_SINCE = TAKEN + MAX_LOOPS;
const WAKE_FD = BUSY_SINCE + MAX_LOOPS;

/** An iteration of a loop takes milliseconds. One that has not ended after this time hangs. */
const HUNG_S = 4;

/** The capacity of each loop's queue of accepted clients. A slot has the socket, the port kind and the address. */
const RING_SLOTS = 64;
const SLOT_WORDS = 2 + MAX_ADDRESS_BYTES / 4;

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
const QUOTA_SLOTS = 16_384;
export const MAX_UNKNOWN_CANCELS_PER_S = 200;
export const MAX_ADDRESS_CANCELS_PER_S = 50;
/** A client with one IPv6 address can use its whole /64. */
const NETWORK_BYTES = 8;
/** In a rate counter the low bits hold the count and the high bits the second. */
const RATE_BITS = 10;
const RATE_MASK = (1 << RATE_BITS) - 1;
const SECOND_MASK = (1 << (31 - RATE_BITS)) - 1;

const KEY_SLOTS = 65_536;

/** Which port a client came through. */
export type PortKind = "read_write" | "read_only";

/** The port kinds, in reporting order. */
export const PORT_KINDS: readonly PortKind[] = ["read_write", "read_only"];

type Quota = typeof QUOTAS[number];

/** What a thread needs to share the state. */
export interface SharedMemory extends Readonly<Record<"counters" | "rings" | "quotas" | "keys", Int32Array>> {
  /** With a random seed, an attacker cannot predict which addresses collide. */
  readonly seed: number;
}

/** A client that one loop accepted and another serves. */
export interface HandedClient {
  readonly fd: number;
  readonly portKind: PortKind;
  readonly from: HostPort;
}

function allocate(): SharedMemory {
  const words = (count: number): Int32Array => new Int32Array(new SharedArrayBuffer(4 * count));
  return {
    counters: words(WAKE_FD + MAX_LOOPS),
    rings: words(MAX_LOOPS * RING_SLOTS * SLOT_WORDS),
    quotas: words(QUOTAS.length * (1 + QUOTA_SLOTS)),
    keys: words(KEY_SLOTS),
    seed: randomInt(2 ** 32),
  };
}

/** One thread's handle on the shared memory. */
export class SharedState {
  constructor(readonly memory: SharedMemory = allocate()) {}

  /** The number of loops that serve clients. */
  loops(): number {
    return this.#read(LOOPS);
  }

  /** Registers the next loop, with the eventfd that signals handed clients to it. */
  addLoop(wakeFd: number): void {
    this.#add(WAKE_FD + this.loops(), wakeFd);
    this.#add(LOOPS, 1);
  }

  wakeFd(loop: number): number {
    return this.#read(WAKE_FD + loop);
  }

  /** Records that a loop has had work since then, unless it had some before. */
  setBusy(loop: number, sinceMs: number): void {
    Atomics.compareExchange(this.memory.counters, BUSY_SINCE + loop, 0, sinceMs / 1000);
  }

  setIdle(loop: number): void {
    Atomics.store(this.memory.counters, BUSY_SINCE + loop, 0);
  }

  hasHungLoop(nowMs: number): boolean {
    const busySince = this.memory.counters.subarray(BUSY_SINCE, BUSY_SINCE + MAX_LOOPS);
    return busySince.some((second) => second !== 0 && nowMs / 1000 > second + HUNG_S);
  }

  /** The number of clients of each loop. */
  clients(): number[] {
    return Array.from({ length: this.loops() }, (_, loop) => this.#read(CLIENTS + loop));
  }

  /** Picks the least loaded loop whose queue is not full, and counts a client for it. */
  assignClient(): number {
    let least = 0;
    for (let loop = 1; loop < this.loops(); loop++) {
      const queued = (this.#read(PUT + loop) - this.#read(TAKEN + loop)) | 0;
      if (queued < RING_SLOTS && this.#read(CLIENTS + loop) < this.#read(CLIENTS + least)) least = loop;
    }
    this.#add(CLIENTS + least, 1);
    return least;
  }

  releaseClient(loop: number): void {
    this.#add(CLIENTS + loop, -1);
  }

  /** Counts a session that has or awaits a server. Returns false if that exceeds `limit`. */
  claimSession(limit: number): boolean {
    return claimUnit(this.memory.counters, SESSIONS, limit);
  }

  releaseSession(): void {
    this.#add(SESSIONS, -1);
  }

  nextRoundRobin(count: number): number {
    return (this.#add(TURN, 1) >>> 0) % count;
  }

  /** Queues a client for the loop that was picked for it. Only the first loop calls this. */
  hand(loop: number, { fd, portKind, from }: HandedClient): void {
    const address = new Int32Array(present(encodeAddress(from), "a client's address").buffer);
    this.#slot(loop, PUT).set([fd, PORT_KINDS.indexOf(portKind), ...address]);
    this.#add(PUT + loop, 1);
  }

  /** Dequeues a handed client; null if there is none. Only the queue's own loop calls this. */
  take(loop: number): HandedClient | null {
    if (this.#read(TAKEN + loop) === this.#read(PUT + loop)) return null;
    const [fd = 0, port = 0, ...address] = this.#slot(loop, TAKEN);
    this.#add(TAKEN + loop, 1);
    return {
      fd,
      portKind: PORT_KINDS[port] ?? "read_write",
      from: decodeAddress(new Uint8Array(Int32Array.from(address).buffer)),
    };
  }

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
    if (!claimUnit(quotas, wordOf(quota, slot), limit - this.count(quota))) return false;
    if (claimUnit(quotas, wordOf(quota), limit)) return true;
    Atomics.sub(quotas, wordOf(quota, slot), 1);
    return false;
  }

  /** How many units are taken in all. */
  count(quota: Quota): number {
    return Atomics.load(this.memory.quotas, wordOf(quota));
  }

  release(quota: Quota, slot: number): void {
    Atomics.sub(this.memory.quotas, wordOf(quota, slot), 1);
    Atomics.sub(this.memory.quotas, wordOf(quota), 1);
  }

  /** Counts a cancel request with an unknown key. Returns false if a rate limit is reached. */
  claimCancel(slot: number, nowMs: number): boolean {
    const { quotas } = this.memory;
    const second = Math.floor(nowMs / 1000) & SECOND_MASK;
    return claimRate(quotas, wordOf("cancels", slot), second, MAX_ADDRESS_CANCELS_PER_S) &&
      claimRate(quotas, wordOf("cancels"), second, MAX_UNKNOWN_CANCELS_PER_S);
  }

  /** Adds a readable session's cancel key to the counting filter, or removes it. */
  countKey(request: CancelRequest, change: 1 | -1): void {
    Atomics.add(this.memory.keys, keySlotOf(request), change);
  }

  /**
   * Whether some session may have this cancel key. The filter has rare false positives and no false negatives, so it
   * saves a search for almost every unknown key.
   */
  mayHaveKey(request: CancelRequest): boolean {
    return Atomics.load(this.memory.keys, keySlotOf(request)) > 0;
  }

  #read(word: number): number {
    return Atomics.load(this.memory.counters, word);
  }

  #add(word: number, amount: number): number {
    return Atomics.add(this.memory.counters, word, amount);
  }

  #slot(loop: number, cursor: number): Int32Array {
    const start = (loop * RING_SLOTS + (this.#read(cursor + loop) >>> 0) % RING_SLOTS) * SLOT_WORDS;
    return this.memory.rings.subarray(start, start + SLOT_WORDS);
  }
}

/** Returns the index in `quotas` of an address slot's count, or without a slot that of the total. */
function wordOf(quota: Quota, slot = QUOTA_SLOTS): number {
  return QUOTAS.indexOf(quota) * (1 + QUOTA_SLOTS) + slot;
}

function keySlotOf({ pid, key }: CancelRequest): number {
  return seededHash(pid, bytesOfRawText(key)) % KEY_SLOTS;
}

function claimUnit(words: Int32Array, word: number, limit: number): boolean {
  if (Atomics.add(words, word, 1) < limit) return true;
  Atomics.sub(words, word, 1);
  return false;
}

/** Increments this second's count. Returns false if it has reached `limit`. */
function claimRate(words: Int32Array, word: number, second: number, limit: number): boolean {
  for (;;) {
    const old = Atomics.load(words, word);
    const count = old >>> RATE_BITS === second ? old & RATE_MASK : 0;
    if (count >= limit) return false;
    const next = (second << RATE_BITS) | (count + 1);
    if (Atomics.compareExchange(words, word, old, next) === old) return true;
  }
}

/** FNV-1a with a seed. */
function seededHash(seed: number, bytes: Iterable<number>): number {
  let value = seed;
  for (const byte of bytes) value = Math.imul(value ^ byte, 0x01000193);
  // Mix in the high bits: the low bits of a product depend only on the factors' low bits.
  return (value ^ (value >>> 15)) >>> 0;
}
