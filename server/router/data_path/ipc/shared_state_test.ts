// Tests the memory that the router's threads share. Each thread runs one event loop, numbered from 0, and gets new
// clients through a handover queue. A second `SharedState` on the same memory stands for another thread. Limits per
// client address are counted in slots, to which the addresses are hashed.
import { assertEquals, assertGreater, assertNotEquals } from "@std/assert";
import type { HostPort } from "../../../../base/mod.ts";
import { MAX_ADDRESS_CANCELS_PER_S, MAX_UNKNOWN_CANCELS_PER_S } from "./address_quotas.ts";
import { allocateSharedMemory, SharedState } from "./shared_state.ts";

const FROM: HostPort = { host: "10.0.0.9", port: 4321 };
/** How many clients fit into a loop's handover queue. */
const QUEUE_CAPACITY = 64;
const CANCEL_KEY = { pid: 7, key: "00ff" };

function createState({ fileLimit = 65_536 } = {}): SharedState {
  return new SharedState(allocateSharedMemory(fileLimit));
}

function createTwoThreads(shared = createState()): { shared: SharedState; other: SharedState } {
  return { shared, other: new SharedState(shared.memory) };
}

function stateWithLoops(count: number): SharedState {
  const shared = createState();
  // A loop is added with the file descriptor that wakes it. These numbers are arbitrary.
  for (let wakeFd = 11; wakeFd < 11 + count; wakeFd++) shared.addLoop(wakeFd);
  return shared;
}

/** A state with a fixed secret for hashing cancel keys. */
function stateWithSecret(byte: number): SharedState {
  return new SharedState({ ...createState().memory, keySecret: Uint8Array.of(byte) });
}

/** Assigns new clients, and returns the loop that each has got. */
function assignClients(shared: SharedState, count: number): number[] {
  return Array.from({ length: count }, () => shared.assignClient());
}

Deno.test("a thread derives its limits from the shared open file limit, and not from that of its process", () => {
  // The router gets 512 of these files: a third for clients in startup, and the rest for sessions, which need two each.
  const { other } = createTwoThreads(createState({ fileLimit: 1536 }));

  assertEquals(other.maxClientsInStartup, 170);
  assertEquals(other.sessionCapacity, 171);
});

Deno.test("assignClient() picks the first of equally busy loops", () => {
  const loops = assignClients(stateWithLoops(3), 7);

  assertEquals(loops, [0, 1, 2, 0, 1, 2, 0]);
});

Deno.test("assignClient() picks the loop with the fewest clients", () => {
  const shared = stateWithLoops(3);
  assignClients(shared, 7);
  shared.releaseClient(1);
  shared.releaseClient(1);
  assertEquals(shared.clients(), [3, 0, 2]);

  // Loop 1 gets two clients to catch up with loop 2, and the third because it comes first.
  const loops = assignClients(shared, 3);

  assertEquals(loops, [1, 1, 1]);
  assertEquals(shared.clients(), [3, 3, 2]);
});

Deno.test("assignClient() skips a loop whose handover queue is full, until it is emptied", () => {
  const shared = stateWithLoops(2);
  const stalledLoop = 1;

  // Several rounds make the queue's ring buffer wrap around.
  for (let round = 0; round < 5; round++) {
    // An even share would be twice what the queue holds.
    const handedFds: number[] = [];
    for (let fd = 0; fd < 4 * QUEUE_CAPACITY; fd++) {
      if (shared.assignClient() !== stalledLoop) continue;
      shared.hand(stalledLoop, { fd, portKind: "read_write", from: FROM });
      handedFds.push(fd);
    }
    assertEquals(handedFds.length, QUEUE_CAPACITY);

    for (const fd of handedFds) assertEquals(shared.take(stalledLoop)?.fd, fd);
    assertEquals(shared.take(stalledLoop), null);
    releaseAllClients(shared);
  }
});

function releaseAllClients(shared: SharedState): void {
  for (const [loop, count] of shared.clients().entries()) {
    for (let released = 0; released < count; released++) shared.releaseClient(loop);
  }
}

Deno.test("a loop that one thread adds is visible to the others", () => {
  const { shared, other } = createTwoThreads();
  const firstWakeFd = 11;
  const secondWakeFd = 12;

  shared.addLoop(firstWakeFd);
  other.addLoop(secondWakeFd);

  assertEquals(shared.loops(), 2);
  assertEquals(shared.wakeFd(0), firstWakeFd);
  assertEquals(shared.wakeFd(1), secondWakeFd);
});

Deno.test("claimSession() enforces one limit across threads", () => {
  const { shared, other } = createTwoThreads();
  const limit = 2;

  const claims = [shared, other, shared, other].map((thread) => thread.claimSession(limit));

  assertEquals(claims, [true, true, false, false]);
});

Deno.test("releaseSession() makes room for exactly one session, even after refused claims", () => {
  const { shared, other } = createTwoThreads();
  const limit = 2;
  for (const thread of [shared, other, shared, other]) thread.claimSession(limit);

  other.releaseSession();

  assertEquals(shared.claimSession(limit), true);
  assertEquals(shared.claimSession(limit), false);
});

Deno.test("take() returns a loop's own clients unchanged, in the order of their handover", () => {
  const { shared, other } = createTwoThreads();
  const loop = 1;
  const ordinary = { fd: 5, portKind: "read_write", from: FROM } as const;
  const extreme = {
    fd: 2 ** 31 - 1,
    portKind: "read_only",
    from: { host: "2001:db8:0:0:0:0:0:1", port: 65_535 },
  } as const;

  shared.hand(loop, ordinary);
  shared.hand(loop, extreme);

  assertEquals(other.take(loop - 1), null);
  assertEquals(other.take(loop), ordinary);
  assertEquals(other.take(loop), extreme);
  assertEquals(other.take(loop), null);
});

Deno.test("nextRoundRobin() advances one counter for all threads", () => {
  const { shared, other } = createTwoThreads();
  const choices = 3;

  const picks = [shared, other, shared, other].map((thread) => thread.nextRoundRobin(choices));

  assertEquals(picks, [0, 1, 2, 0]);
});

Deno.test("slotOf() gives an address the same slot in all threads", () => {
  const { shared, other } = createTwoThreads();

  assertEquals(shared.quotas.slotOf("10.0.0.1"), other.quotas.slotOf("10.0.0.1"));
});

Deno.test("slotOf() treats each IPv6 /64 as one address", () => {
  const { quotas } = createState();

  assertEquals(quotas.slotOf("2001:db8::1"), quotas.slotOf("2001:db8:0:0:7:8:9:a"));
  assertNotEquals(quotas.slotOf("2001:db8::1"), quotas.slotOf("2001:db8:0:1::1"));
});

Deno.test("slotOf() spreads neighboring IPv4 addresses with few collisions", () => {
  const { quotas } = createState();

  const slots = new Set(Array.from({ length: 200 }, (_, index) => quotas.slotOf(`10.0.0.${index}`)));

  // The hash is seeded at random, so the bound is loose: among 16,384 slots, about one collision is expected.
  assertGreater(slots.size, 150);
});

/** How many logins may be in progress, for all addresses together. */
const LOGIN_CAPACITY = 4;

/** Claims three logins for the address in `slot`, from alternating threads, and returns which were granted. */
function claimThreeLogins(shared: SharedState, { slot }: { slot: number }): boolean[] {
  const other = new SharedState(shared.memory);
  return [shared, other, shared].map((thread) => thread.quotas.claim("logins", slot, LOGIN_CAPACITY));
}

/** A state in which the slots 1 to 3 have used up the logins. */
function stateWithoutFreeLogins(): SharedState {
  const shared = createState();
  for (const slot of [1, 2, 3, 4]) claimThreeLogins(shared, { slot });
  return shared;
}

Deno.test("claim() grants an address at most half of the remaining capacity, rounded up", () => {
  const shared = createState();

  assertEquals(claimThreeLogins(shared, { slot: 1 }), [true, true, false]); // 4 are free.
  assertEquals(claimThreeLogins(shared, { slot: 2 }), [true, false, false]); // 2 are free.
  assertEquals(claimThreeLogins(shared, { slot: 3 }), [true, false, false]); // 1 is free.
  assertEquals(claimThreeLogins(shared, { slot: 4 }), [false, false, false]); // None is free.
});

Deno.test("release() makes capacity available to another address", () => {
  const shared = stateWithoutFreeLogins();
  const slot = 2; // It holds one login.

  shared.quotas.release("logins", slot);

  assertEquals(claimThreeLogins(shared, { slot: 4 }), [true, false, false]);
});

Deno.test("claim() counts each kind of quota separately", () => {
  const shared = stateWithoutFreeLogins();
  const slot = 1;

  assertEquals(shared.quotas.claim("waiting", slot, LOGIN_CAPACITY), true);
});

/** Claims a flood of cancel requests for one address, and returns how many were granted. */
function floodWithCancels({ quotas }: SharedState, { slot, nowMs }: { slot: number; nowMs: number }): number {
  return Array.from({ length: 1000 }, () => quotas.claimCancel(slot, nowMs)).filter(Boolean).length;
}

Deno.test("claimCancel() limits the cancel requests of one address", () => {
  const granted = floodWithCancels(createState(), { slot: 1, nowMs: 5000 });

  assertEquals(granted, MAX_ADDRESS_CANCELS_PER_S);
});

Deno.test("claimCancel() limits the cancel requests of all addresses within a second", () => {
  const shared = createState();

  // Six addresses may send more than the total allows. Both times are in the same second of the clock.
  let granted = floodWithCancels(shared, { slot: 1, nowMs: 5000 });
  for (const slot of [2, 3, 4, 5, 6]) granted += floodWithCancels(shared, { slot, nowMs: 5999 });

  assertEquals(granted, MAX_UNKNOWN_CANCELS_PER_S);
});

Deno.test("claimCancel() resets both limits in the next second", () => {
  const shared = createState();
  for (const slot of [1, 2, 3, 4, 5, 6]) floodWithCancels(shared, { slot, nowMs: 5999 });

  const granted = floodWithCancels(shared, { slot: 1, nowMs: 6000 });

  assertEquals(granted, MAX_ADDRESS_CANCELS_PER_S);
});

Deno.test("each router has its own secret for hashing cancel keys", () => {
  assertNotEquals(createState().memory.keySecret, createState().memory.keySecret);
});

Deno.test("the hash of a cancel key depends on the secret", () => {
  const first = stateWithSecret(1);
  const second = stateWithSecret(2);

  first.cancelKeys.add(CANCEL_KEY);
  second.cancelKeys.add(CANCEL_KEY);

  // `keys` counts the keys that have each hash.
  assertNotEquals(first.memory.keys.indexOf(1), second.memory.keys.indexOf(1));
});

Deno.test("a cancel key that one thread adds is visible to the others", () => {
  const { shared, other } = createTwoThreads(stateWithSecret(1));

  shared.cancelKeys.add(CANCEL_KEY);

  assertEquals(other.cancelKeys.mayContain(CANCEL_KEY), true);
  assertEquals(other.cancelKeys.mayContain({ ...CANCEL_KEY, pid: 8 }), false);
});

Deno.test("a cancel key that one thread removes is gone for the others", () => {
  const { shared, other } = createTwoThreads(stateWithSecret(1));
  shared.cancelKeys.add(CANCEL_KEY);

  other.cancelKeys.remove(CANCEL_KEY);

  assertEquals(shared.cancelKeys.mayContain(CANCEL_KEY), false);
});
