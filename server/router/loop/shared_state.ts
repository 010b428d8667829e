import type { HostPort } from "../../../base/mod.ts";
import {
  ADDRESS_QUOTAS_BYTES,
  type AddressQuotas,
  openAddressQuotas,
} from "./address_quotas.ts";
import {
  CANCEL_KEYS_BYTES,
  type CancelKeyFilter,
  openCancelKeyFilter,
} from "./cancel_keys.ts";
import { PORT_KINDS, type PortKind } from "./messages.ts";
import { decodeAddress, encodeAddress } from "./sockets.ts";

/** The maximum number of loops of a router. */
const MAX_LOOPS = 64;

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
const KEYS_AT = ADDRESSES_AT + ADDRESS_QUOTAS_BYTES;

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
