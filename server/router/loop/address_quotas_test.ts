import { assert, assertEquals, assertNotEquals } from "@std/assert";
import {
  ADDRESS_QUOTAS_BYTES,
  CANCEL_KEYS_BYTES,
  MAX_ADDRESS_CANCELS_PER_S,
  MAX_UNKNOWN_CANCELS_PER_S,
  openAddressQuotas,
  openCancelKeyFilter,
} from "./shared_state.ts";

Deno.test("an address has the same place in all threads, and a network of 64 bits has one", () => {
  const memory = new SharedArrayBuffer(ADDRESS_QUOTAS_BYTES);
  const [one, other] = [
    openAddressQuotas(memory, 0),
    openAddressQuotas(memory, 0),
  ];
  assertEquals(one.slotOf("10.0.0.1"), other.slotOf("10.0.0.1"));
  assertEquals(one.slotOf("2001:db8::1"), one.slotOf("2001:db8:0:0:7:8:9:a"));
  const hosts = Array.from({ length: 200 }, (_, at) => `10.0.0.${at}`);
  const slots = new Set(hosts.map(one.slotOf));
  assert(slots.size > 150, `${slots.size} places for 200 addresses`);
  assertNotEquals(one.slotOf("2001:db8::1"), one.slotOf("2001:db8:0:1::1"));
});

Deno.test("claim() gives one address half of what there is, and leaves some for the next", () => {
  const memory = new SharedArrayBuffer(ADDRESS_QUOTAS_BYTES);
  const [one, other] = [
    openAddressQuotas(memory, 0),
    openAddressQuotas(memory, 0),
  ];
  const claims = (slot: number): boolean[] =>
    [one, other, one].map(({ claim }) => claim("logins", slot, 4));
  assertEquals(claims(1), [true, true, false]);
  assertEquals(claims(2), [true, false, false]);
  assertEquals(claims(3), [true, false, false]);
  assertEquals(claims(4), [false, false, false]);
  one.release("logins", 2);
  assertEquals(claims(4), [true, false, false]);
  assert(one.claim("waiting", 1, 4), "each is counted for itself");
});

Deno.test("claimCancel() gives so many in a second to one address, and to all", () => {
  const addresses = openAddressQuotas(
    new SharedArrayBuffer(ADDRESS_QUOTAS_BYTES),
    0,
  );
  const given = (slot: number, nowMs: number): number =>
    Array.from({ length: 1000 }, () => addresses.claimCancel(slot, nowMs))
      .filter((isGiven) => isGiven).length;
  assertEquals(given(1, 5000), MAX_ADDRESS_CANCELS_PER_S);
  const others = [2, 3, 4, 5, 6].map((slot) => given(slot, 5999));
  const left = MAX_UNKNOWN_CANCELS_PER_S - MAX_ADDRESS_CANCELS_PER_S;
  assertEquals(others.reduce((sum, count) => sum + count, 0), left);
  assertEquals(given(1, 6000), MAX_ADDRESS_CANCELS_PER_S);
});

Deno.test("a key is known while a session has it", () => {
  const memory = new SharedArrayBuffer(CANCEL_KEYS_BYTES);
  const [one, other] = [
    openCancelKeyFilter(memory, 0),
    openCancelKeyFilter(memory, 0),
  ];
  one.add(7, "00ff");
  assertEquals(other.mayHave(7, "00ff"), true);
  assertEquals(other.mayHave(8, "00ff"), false);
  other.remove(7, "00ff");
  assertEquals(one.mayHave(7, "00ff"), false);
});
