import { assert, assertEquals, assertNotEquals } from "@std/assert";
import type { HostPort } from "../../../../base/mod.ts";
import { MAX_ADDRESS_CANCELS_PER_S, MAX_UNKNOWN_CANCELS_PER_S } from "./address_quotas.ts";
import { SharedState } from "./shared_state.ts";

const FROM: HostPort = { host: "10.0.0.9", port: 4321 };

Deno.test("assignClient() finds the loop with the fewest clients, and the first of those", () => {
  const shared = new SharedState();
  for (const wakeFd of [11, 12, 13]) shared.addLoop(wakeFd);
  const found = Array.from({ length: 7 }, () => shared.assignClient());
  assertEquals(found, [0, 1, 2, 0, 1, 2, 0]);
  shared.releaseClient(1);
  shared.releaseClient(1);
  assertEquals([shared.assignClient(), shared.assignClient(), shared.assignClient()], [1, 1, 1]);
  assertEquals(shared.clients(), [3, 3, 2]);
});

Deno.test("a loop that has joined is found by its number, also by another thread", () => {
  const shared = new SharedState();
  shared.addLoop(11);
  const other = new SharedState(shared.memory);
  other.addLoop(12);
  assertEquals(shared.loops(), 2);
  assertEquals([shared.wakeFd(0), shared.wakeFd(1)], [11, 12]);
});

Deno.test("claimSession() gives no more than there are, and again what was given back", () => {
  const shared = new SharedState();
  const other = new SharedState(shared.memory);
  assertEquals([shared.claimSession(2), other.claimSession(2), shared.claimSession(2), other.claimSession(2)], [
    true,
    true,
    false,
    false,
  ]);
  other.releaseSession();
  assertEquals([shared.claimSession(2), shared.claimSession(2)], [true, false]);
});

Deno.test("take() returns clients in the order in which they were handed over, as they are", () => {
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

Deno.test("assignClient() skips a loop that has not taken its handed clients, round after round", () => {
  const shared = new SharedState();
  for (const wakeFd of [11, 12]) shared.addLoop(wakeFd);
  const client = { portKind: "read_write", from: FROM } as const;
  for (let round = 0; round < 5; round++) {
    let handed = 0;
    // Loop 0 gets far more, and still loop 1 is full at last.
    while (handed < 1000) {
      const loop = shared.assignClient();
      if (loop === 0) {
        if (shared.clients()[0] === shared.clients()[1]) continue;
        if ((shared.clients()[0] ?? 0) > (shared.clients()[1] ?? 0) + 1) break;
      } else shared.hand(1, { fd: handed++, ...client });
    }
    assertEquals(handed, 64);
    for (let at = 0; at < handed; at++) assertEquals(shared.take(1)?.fd, at);
    assertEquals(shared.take(1), null);
    while ((shared.clients()[0] ?? 0) > 0) shared.releaseClient(0);
    while ((shared.clients()[1] ?? 0) > 0) shared.releaseClient(1);
  }
});

Deno.test("nextRoundRobin() goes round among all loops", () => {
  const shared = new SharedState();
  const other = new SharedState(shared.memory);
  assertEquals([shared.nextRoundRobin(3), other.nextRoundRobin(3), shared.nextRoundRobin(3), other.nextRoundRobin(3)], [
    0,
    1,
    2,
    0,
  ]);
});

Deno.test("an address has the same slot in all threads, and a network of 64 bits has one", () => {
  const one = new SharedState();
  const other = new SharedState(one.memory);
  assertEquals(one.quotas.slotOf("10.0.0.1"), other.quotas.slotOf("10.0.0.1"));
  assertEquals(one.quotas.slotOf("2001:db8::1"), one.quotas.slotOf("2001:db8:0:0:7:8:9:a"));
  const hosts = Array.from({ length: 200 }, (_, at) => `10.0.0.${at}`);
  const slots = new Set(hosts.map((host) => one.quotas.slotOf(host)));
  assert(slots.size > 150, `${slots.size} slots for 200 addresses`);
  assertNotEquals(one.quotas.slotOf("2001:db8::1"), one.quotas.slotOf("2001:db8:0:1::1"));
});

Deno.test("claim() gives one address half of what there is, and leaves some for the next", () => {
  const one = new SharedState();
  const other = new SharedState(one.memory);
  const claims = (slot: number): boolean[] => [one, other, one].map((shared) => shared.quotas.claim("logins", slot, 4));
  assertEquals(claims(1), [true, true, false]);
  assertEquals(claims(2), [true, false, false]);
  assertEquals(claims(3), [true, false, false]);
  assertEquals(claims(4), [false, false, false]);
  one.quotas.release("logins", 2);
  assertEquals(claims(4), [true, false, false]);
  assert(one.quotas.claim("waiting", 1, 4), "each is counted for itself");
});

Deno.test("claimCancel() limits the rate for one address, and for all", () => {
  const addresses = new SharedState();
  const given = (slot: number, nowMs: number): number =>
    Array.from({ length: 1000 }, () => addresses.quotas.claimCancel(slot, nowMs)).filter((isGiven) => isGiven).length;
  assertEquals(given(1, 5000), MAX_ADDRESS_CANCELS_PER_S);
  const others = [2, 3, 4, 5, 6].map((slot) => given(slot, 5999));
  const left = MAX_UNKNOWN_CANCELS_PER_S - MAX_ADDRESS_CANCELS_PER_S;
  assertEquals(others.reduce((sum, count) => sum + count, 0), left);
  assertEquals(given(1, 6000), MAX_ADDRESS_CANCELS_PER_S);
});

function stateWithSecret(byte: number): SharedState {
  return new SharedState({ ...new SharedState().memory, keySecret: Uint8Array.of(byte) });
}

Deno.test("the slot of a cancel key depends on a secret, which each router draws for itself", () => {
  const slotOfKey = (state: SharedState): number => {
    state.cancelKeys.add({ pid: 7, key: "00ff" });
    return state.memory.keys.indexOf(1);
  };
  assertNotEquals(slotOfKey(stateWithSecret(1)), slotOfKey(stateWithSecret(2)));
  assertNotEquals(new SharedState().memory.keySecret, new SharedState().memory.keySecret);
});

Deno.test("a key is known while a session has it", () => {
  const one = stateWithSecret(1);
  const other = new SharedState(one.memory);
  one.cancelKeys.add({ pid: 7, key: "00ff" });
  assertEquals(other.cancelKeys.mayContain({ pid: 7, key: "00ff" }), true);
  assertEquals(other.cancelKeys.mayContain({ pid: 8, key: "00ff" }), false);
  other.cancelKeys.remove({ pid: 7, key: "00ff" });
  assertEquals(one.cancelKeys.mayContain({ pid: 7, key: "00ff" }), false);
});
