/**
 * The state that a router's threads share: connection limits, queues of accepted clients, and a filter of cancel keys.
 * It lives in shared memory and is updated with atomic operations, so no loop ever waits for another.
 *
 * @module
 */
import { randomBytes, randomInt } from "node:crypto";
import { budgetFileDescriptors, type HostPort, present } from "../../../../base/mod.ts";
import { decodeAddress, encodeAddress, MAX_ADDRESS_BYTES } from "../io/sockaddr.ts";
import { AddressQuotas, claimUnit, QUOTA_WORDS } from "./address_quotas.ts";
import { CancelKeyFilter, KEY_SECRET_BYTES, KEY_SLOTS } from "./cancel_key_filter.ts";

const MAX_LOOPS = 64;
const MAX_CLIENTS_IN_STARTUP = 1000;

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
/** The eventfd that announces queued clients to a loop: its `handFd`. */
const WAKE_FD = BUSY_SINCE + MAX_LOOPS;

/** An iteration of a loop takes milliseconds. One that has not ended after this time hangs. */
const HUNG_S = 4;

/** The capacity of each loop's queue of accepted clients. A slot has the socket, the port kind and the address. */
const RING_SLOTS = 64;
const SLOT_WORDS = 2 + MAX_ADDRESS_BYTES / 4;

/** Which port a client came through. */
export type PortKind = "read_write" | "read_only";

/** The port kinds, in reporting order. */
export const PORT_KINDS: readonly PortKind[] = ["read_write", "read_only"];

/** What a thread needs to share the state. */
export interface SharedMemory extends Readonly<Record<"counters" | "rings" | "quotas" | "keys", Int32Array>> {
  /** With a random seed, an attacker cannot predict which addresses collide. */
  readonly seed: number;
  /** Hides which cancel keys share a slot of `keys`. */
  readonly keySecret: Uint8Array;
  /**
   * The open file limit when the router started. A thread must not read it again: with a lower one, it would refuse the
   * clients that the first thread admits, and the self-tests run only on the first.
   */
  readonly fileLimit: number;
}

/** A client that one loop accepted and another serves. */
export interface HandedClient {
  readonly fd: number;
  readonly portKind: PortKind;
  readonly from: HostPort;
}

export function allocateSharedMemory(fileLimit: number): SharedMemory {
  const words = (count: number): Int32Array => new Int32Array(new SharedArrayBuffer(4 * count));
  return {
    counters: words(WAKE_FD + MAX_LOOPS),
    rings: words(MAX_LOOPS * RING_SLOTS * SLOT_WORDS),
    quotas: words(QUOTA_WORDS),
    keys: words(KEY_SLOTS),
    seed: randomInt(2 ** 32),
    keySecret: new Uint8Array(randomBytes(KEY_SECRET_BYTES)),
    fileLimit,
  };
}

/** One thread's handle on the shared memory. */
export class SharedState {
  readonly quotas: AddressQuotas;
  readonly cancelKeys: CancelKeyFilter;
  /** How many clients may be in startup, in addition to the session limit. */
  readonly maxClientsInStartup: number;
  /** How many sessions the open file limit allows, with two descriptors for each. */
  readonly sessionCapacity: number;

  constructor(readonly memory: SharedMemory) {
    this.quotas = new AddressQuotas(memory);
    this.cancelKeys = new CancelKeyFilter(memory.keys, memory.keySecret);

    const files = budgetFileDescriptors(memory.fileLimit).router;
    this.maxClientsInStartup = Math.min(MAX_CLIENTS_IN_STARTUP, Math.floor(files / 3));
    this.sessionCapacity = Math.max(1, Math.floor((files - this.maxClientsInStartup) / 2));
  }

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

  /** Records when a loop's work began. If it is already busy, the earlier time is kept. */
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

  totalClients(): number {
    return this.clients().reduce((sum, count) => sum + count, 0);
  }

  /** Picks the least loaded loop whose queue is not full, and counts a client for it. */
  assignClient(): number {
    // Loop 0 is the caller and needs no queue, so it can always take the client.
    let least = 0;
    for (let loop = 1; loop < this.loops(); loop++) {
      // `| 0` keeps the difference correct after a cursor has wrapped around.
      const queued = (this.#read(PUT + loop) - this.#read(TAKEN + loop)) | 0;
      if (queued < RING_SLOTS && this.#read(CLIENTS + loop) < this.#read(CLIENTS + least)) least = loop;
    }
    this.#add(CLIENTS + least, 1);
    return least;
  }

  /** Undoes the count of `assignClient` when a client is closed. */
  releaseClient(loop: number): void {
    this.#add(CLIENTS + loop, -1);
  }

  /** Counts a session that has or awaits a server. Returns false if that exceeds `limit`. */
  claimSession(limit: number): boolean {
    return claimUnit(this.memory.counters, SESSIONS, limit);
  }

  /** The number of sessions that count towards max_connections. */
  sessions(): number {
    return this.#read(SESSIONS);
  }

  releaseSession(): void {
    this.#add(SESSIONS, -1);
  }

  /** Returns the next index below `count`, in a rotation that all loops share. */
  nextRoundRobin(count: number): number {
    return (this.#add(TURN, 1) >>> 0) % count;
  }

  /** Queues a client for the loop that was picked for it. Only the first loop calls this. */
  hand(loop: number, { fd, portKind, from }: HandedClient): void {
    const address = new Int32Array(present(encodeAddress(from), "a client's address").buffer);
    this.#slot(loop, PUT).set([fd, PORT_KINDS.indexOf(portKind), ...address]);
    // Advancing the cursor publishes the slot, so it must come last.
    this.#add(PUT + loop, 1);
  }

  /** Dequeues a handed client; null if there is none. While a loop runs, no other thread may read its queue. */
  take(loop: number): HandedClient | null {
    if (this.#read(TAKEN + loop) === this.#read(PUT + loop)) return null;
    // Copy the slot first: once the cursor has advanced, loop 0 may overwrite it.
    const [fd = 0, port = 0, ...address] = this.#slot(loop, TAKEN);
    this.#add(TAKEN + loop, 1);
    return {
      fd,
      portKind: PORT_KINDS[port] ?? "read_write",
      from: decodeAddress(new Uint8Array(Int32Array.from(address).buffer)),
    };
  }

  #read(word: number): number {
    return Atomics.load(this.memory.counters, word);
  }

  #add(word: number, amount: number): number {
    return Atomics.add(this.memory.counters, word, amount);
  }

  /** Returns the slot of a loop's queue at which its cursor `PUT` or `TAKEN` stands. */
  #slot(loop: number, cursor: number): Int32Array {
    const start = (loop * RING_SLOTS + (this.#read(cursor + loop) >>> 0) % RING_SLOTS) * SLOT_WORDS;
    return this.memory.rings.subarray(start, start + SLOT_WORDS);
  }
}
