// `AddressCache` lets nodes reach each other while DNS is down. `lastKnown()` returns a host's cached addresses.
// `fallbackFor()` returns them only while its lookups fail, because otherwise the caller connects by name. Both methods
// start a lookup if one is due.

import { assertEquals } from "@std/assert";
import { setImmediate } from "node:timers/promises";
import { manualClock } from "../../tests/kits/raft/http/clock_kit.ts";
import { AddressCache, LOOKUP_INTERVAL_MS, LOOKUP_TIMEOUT_MS } from "./address_cache.ts";

const HOST = "node1";
const ADDRESS_A = "10.0.0.1";
const ADDRESS_B = "10.0.0.2";

/** An address cache with a manual clock, and DNS lookups that hang until the test completes them. */
class Fixture {
  readonly clock = manualClock();
  readonly lookups: PromiseWithResolvers<string[]>[] = [];
  readonly cache = new AddressCache(this.clock, () => {
    const lookup = Promise.withResolvers<string[]>();
    this.lookups.push(lookup);
    return lookup.promise;
  });

  /** Has the cache start a lookup, unless one is still in flight. */
  startLookup(host: string): void {
    this.clock.pass(LOOKUP_INTERVAL_MS);
    this.cache.lastKnown(host);
  }

  async resolveLookup(host: string, addresses: string[]): Promise<void> {
    this.startLookup(host);
    this.lookups.at(-1)?.resolve(addresses);
    await setImmediate();
  }

  async failLookup(host: string): Promise<void> {
    this.startLookup(host);
    this.lookups.at(-1)?.reject(new Error("no such name"));
    await setImmediate();
  }

  /** Lets a lookup hang for its timeout. Returns the fallback that a caller gets who has waited for it. */
  timeOutLookup(host: string): Promise<readonly string[]> {
    this.startLookup(host);
    const fallback = this.cache.fallbackFor(host);
    this.clock.pass(LOOKUP_TIMEOUT_MS);
    return fallback;
  }
}

Deno.test("AddressCache has no addresses for a host that has never resolved", async () => {
  const dns = new Fixture();

  await dns.failLookup(HOST);

  assertEquals(dns.cache.lastKnown(HOST), []);
  assertEquals(await dns.cache.fallbackFor(HOST), []);
});

Deno.test("AddressCache offers no fallback once a host resolves", async () => {
  const dns = new Fixture();
  await dns.failLookup(HOST);

  await dns.resolveLookup(HOST, [ADDRESS_A, ADDRESS_B]);

  assertEquals(dns.cache.lastKnown(HOST), [ADDRESS_A, ADDRESS_B]);
  assertEquals(await dns.cache.fallbackFor(HOST), []);
});

Deno.test("AddressCache keeps the order of its addresses when DNS rotates them", async () => {
  const dns = new Fixture();
  await dns.resolveLookup(HOST, [ADDRESS_A, ADDRESS_B]);

  await dns.resolveLookup(HOST, [ADDRESS_B, ADDRESS_A]);

  assertEquals(dns.cache.lastKnown(HOST), [ADDRESS_A, ADDRESS_B]);
  assertEquals(await dns.cache.fallbackFor(HOST), []);
});

Deno.test("AddressCache falls back to the last known addresses when a lookup fails", async () => {
  const dns = new Fixture();
  await dns.resolveLookup(HOST, [ADDRESS_A, ADDRESS_B]);

  await dns.failLookup(HOST);

  assertEquals(dns.cache.lastKnown(HOST), [ADDRESS_A, ADDRESS_B]);
  assertEquals(await dns.cache.fallbackFor(HOST), [ADDRESS_A, ADDRESS_B]);
});

Deno.test("AddressCache replaces its addresses when DNS recovers with different ones", async () => {
  const dns = new Fixture();
  await dns.resolveLookup(HOST, [ADDRESS_A, ADDRESS_B]);
  await dns.failLookup(HOST);

  await dns.resolveLookup(HOST, [ADDRESS_B]);

  assertEquals(dns.cache.lastKnown(HOST), [ADDRESS_B]);
  assertEquals(await dns.cache.fallbackFor(HOST), []);
});

Deno.test("AddressCache falls back to the last known addresses when a lookup times out", async () => {
  const dns = new Fixture();
  await dns.resolveLookup(HOST, [ADDRESS_A]);

  const fallback = await dns.timeOutLookup(HOST);

  assertEquals(fallback, [ADDRESS_A]);
});

Deno.test("AddressCache does not wait again for a lookup that has timed out", async () => {
  const dns = new Fixture();
  await dns.resolveLookup(HOST, [ADDRESS_A]);
  await dns.timeOutLookup(HOST);
  dns.clock.pass(LOOKUP_INTERVAL_MS);

  // The clock stands still, so any wait would hang here.
  const fallback = await dns.cache.fallbackFor(HOST);

  assertEquals(fallback, [ADDRESS_A]);
});

Deno.test("AddressCache uses the late result of a hanging lookup instead of starting another", async () => {
  const dns = new Fixture();
  await dns.resolveLookup(HOST, [ADDRESS_A]);
  await dns.timeOutLookup(HOST);

  await dns.resolveLookup(HOST, [ADDRESS_B]);

  assertEquals(dns.lookups.length, 2); // The first lookup, and the one that hung.
  assertEquals(dns.cache.lastKnown(HOST), [ADDRESS_B]);
});

Deno.test("AddressCache drops a fallback address once another host resolves to it", async () => {
  const dns = new Fixture();
  await dns.resolveLookup(HOST, [ADDRESS_A]);
  await dns.failLookup(HOST);

  await dns.resolveLookup("node2", [ADDRESS_A]);

  assertEquals(await dns.cache.fallbackFor(HOST), []);
});
