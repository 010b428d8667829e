// Tests the memory that the router's threads ("loops") share. A second `SharedState` on the same memory stands for
// another thread.
import { assert, assertEquals, assertNotEquals } from "@std/assert";
import type { HostPort } from "../../../../base/mod.ts";
import { MAX_ADDRESS_CANCELS_PER_S, MAX_UNKNOWN_CANCELS_PER_S } from "./address_quotas.ts";
import { SharedState } from "./shared_state.ts";

const FROM: HostPort = { host: "10.0.0.9", port: 4321 };

Deno.test("assignClient() picks the first of the loops with the fewest clients", () => {
  const shared = new SharedState();
  for (const wakeFd of [11, 12, 13]) shared.addLoop(wakeFd);
  const assigned = Array.from({ length: 7 }, () => shared.assignClient());
  assertEquals(assigned, [0, 1, 2, 0, 1, 2, 0]);

  shared.releaseClient(1);
  shared.releaseClient(1);
  assertEquals([shared.assignClient(), shared.assignClient(), shared.assignClient()], [1, 1, 1]);
  assertEquals(shared.clients(), [3, 3, 2]);
});

Deno.test("a loop that one thread adds is visible to the others", () => {
  const shared = new SharedState();
  shared.addLoop(11);
  const other = new SharedState(shared.memory);
  other.addLoop(12);

  assertEquals(shared.loops(), 2);
  assertEquals([shared.wakeFd(0), shared.wakeFd(1)], [11, 12]);
});

Deno.test("claimSession() enforces one limit across threads, and reuses a released slot", () => {
  const shared = new SharedState();
  const other = new SharedState(shared.memory);
  const limit = 2;

  const claims = [shared, other, shared, other].map((thread) => thread.claimSession(limit));
  assertEquals(claims, [true, true, false, false]);

  other.releaseSession();
  assertEquals([shared.claimSession(limit), shared.claimSession(limit)], [true, false]);
});

Deno.test("take() returns a loop's clients unchanged, in the order of their handover", () => {
  const shared = new SharedState();
  const other = new SharedState(shared.memory);
  const clients = [
    { fd: 5, portKind: "read_write", from: FROM },
    { fd: 2 ** 31 - 1, portKind: "read_only", from: { host: "2001:db8:0:0:0:0:0:1", port: 65_535 } },
  ] as const;

  for (const client of clients) shared.hand(1, client);

  assertEquals(other.take(0), null);
  assertEquals([other.take(1), other.take(1), other.take(1)], [...clients, null]);
});

Deno.test("assignClient() skips a loop whose handover queue is full, until it is emptied", () => {
  const shared = new SharedState();
  for (const wakeFd of [11, 12]) shared.addLoop(wakeFd);
  const client = { portKind: "read_write", from: FROM } as const;
  for (let round = 0; round < 5; round++) {
    let handed = 0;
    // Loop 1 takes no client from its queue. Once that is full, loop 0 gets them all and pulls ahead.
    while (handed < 1000) {
      const loop = shared.assignClient();
      if (loop === 0) {
        if (shared.clients()[0] === shared.clients()[1]) continue;
        if ((shared.clients()[0] ?? 0) > (shared.clients()[1] ?? 0) + 1) break;
      } else shared.hand(1, { fd: handed++, ...client });
    }

    const queueCapacity = 64;
    assertEquals(handed, queueCapacity);
    for (let index = 0; index < handed; index++) assertEquals(shared.take(1)?.fd, index);
    assertEquals(shared.take(1), null);

    while ((shared.clients()[0] ?? 0) > 0) shared.releaseClient(0);
    while ((shared.clients()[1] ?? 0) > 0) shared.releaseClient(1);
  }
});

Deno.test("nextRoundRobin() advances one counter for all threads", () => {
  const shared = new SharedState();
  const other = new SharedState(shared.memory);

  const picks = [shared, other, shared, other].map((thread) => thread.nextRoundRobin(3));

  assertEquals(picks, [0, 1, 2, 0]);
});

Deno.test("slotOf() gives each IPv4 address and each IPv6 /64 the same quota slot in all threads", () => {
  const shared = new SharedState();
  const other = new SharedState(shared.memory);
  assertEquals(shared.quotas.slotOf("10.0.0.1"), other.quotas.slotOf("10.0.0.1"));
  assertEquals(shared.quotas.slotOf("2001:db8::1"), shared.quotas.slotOf("2001:db8:0:0:7:8:9:a"));

  const hosts = Array.from({ length: 200 }, (_, index) => `10.0.0.${index}`);
  const slots = new Set(hosts.map((host) => shared.quotas.slotOf(host)));
  assert(slots.size > 150, `${slots.size} slots for 200 addresses`);
  assertNotEquals(shared.quotas.slotOf("2001:db8::1"), shared.quotas.slotOf("2001:db8:0:1::1"));
});

Deno.test("claim() grants an address at most half of the remaining capacity", () => {
  const shared = new SharedState();
  const other = new SharedState(shared.memory);
  const capacity = 4;
  /** Makes three claims for the address in `slot`, from alternating threads. */
  const claims = (slot: number): boolean[] =>
    [shared, other, shared].map((thread) => thread.quotas.claim("logins", slot, capacity));

  assertEquals(claims(1), [true, true, false]);
  assertEquals(claims(2), [true, false, false]);
  assertEquals(claims(3), [true, false, false]);
  assertEquals(claims(4), [false, false, false]);

  shared.quotas.release("logins", 2);
  assertEquals(claims(4), [true, false, false]);
  assert(shared.quotas.claim("waiting", 1, capacity), "each kind of quota is counted separately");
});

Deno.test("claimCancel() limits the cancel requests per second, for each address and in total", () => {
  const addresses = new SharedState();
  const grantedCancels = (slot: number, nowMs: number): number =>
    Array.from({ length: 1000 }, () => addresses.quotas.claimCancel(slot, nowMs)).filter((isGranted) => isGranted)
      .length;
  assertEquals(grantedCancels(1, 5000), MAX_ADDRESS_CANCELS_PER_S);

  // Within the same second, five other addresses share the rest of the total.
  const others = [2, 3, 4, 5, 6].map((slot) => grantedCancels(slot, 5999));
  const left = MAX_UNKNOWN_CANCELS_PER_S - MAX_ADDRESS_CANCELS_PER_S;
  assertEquals(others.reduce((sum, count) => sum + count, 0), left);
  assertEquals(grantedCancels(1, 6000), MAX_ADDRESS_CANCELS_PER_S);
});

function stateWithSecret(byte: number): SharedState {
  return new SharedState({ ...new SharedState().memory, keySecret: Uint8Array.of(byte) });
}

Deno.test("the slot of a cancel key depends on a secret that is random for each router", () => {
  const slotOfKey = (state: SharedState): number => {
    state.cancelKeys.add({ pid: 7, key: "00ff" });
    return state.memory.keys.indexOf(1);
  };

  assertNotEquals(slotOfKey(stateWithSecret(1)), slotOfKey(stateWithSecret(2)));
  assertNotEquals(new SharedState().memory.keySecret, new SharedState().memory.keySecret);
});

Deno.test("a cancel key is visible to all threads until it is removed", () => {
  const shared = stateWithSecret(1);
  const other = new SharedState(shared.memory);

  shared.cancelKeys.add({ pid: 7, key: "00ff" });
  assertEquals(other.cancelKeys.mayContain({ pid: 7, key: "00ff" }), true);
  assertEquals(other.cancelKeys.mayContain({ pid: 8, key: "00ff" }), false);

  other.cancelKeys.remove({ pid: 7, key: "00ff" });
  assertEquals(shared.cancelKeys.mayContain({ pid: 7, key: "00ff" }), false);
});
