import { assertEquals } from "@std/assert";
import { setImmediate } from "node:timers/promises";
import { manualClock } from "../../tests/kits/raft/http/clock_kit.ts";
import { AddressCache, LOOKUP_INTERVAL_MS, LOOKUP_TIMEOUT_MS } from "./address_cache.ts";

const A = "10.0.0.1";
const B = "10.0.0.2";

/** An address cache with a manual clock, and DNS lookups that the test completes. */
class Fixture {
  readonly clock = manualClock();
  readonly lookups: PromiseWithResolvers<string[]>[] = [];
  readonly cache = new AddressCache(this.clock, () => {
    const lookup = Promise.withResolvers<string[]>();
    this.lookups.push(lookup);
    return lookup.promise;
  });

  /** Completes the next lookup of a host. Null is a failure. */
  async answer(host: string, addresses: string[] | null): Promise<void> {
    this.clock.pass(LOOKUP_INTERVAL_MS);
    this.cache.lastKnown(host);
    if (addresses) this.lookups.at(-1)?.resolve(addresses);
    else this.lookups.at(-1)?.reject(new Error("no such name"));
    await setImmediate();
  }
}

Deno.test("AddressCache keeps its addresses when a lookup fails or only reorders them", async () => {
  const dns = new Fixture();
  const steps = [
    { answer: null, known: [], fallback: [] },
    { answer: [A, B], known: [A, B], fallback: [] },
    { answer: [B, A], known: [A, B], fallback: [] },
    { answer: null, known: [A, B], fallback: [A, B] },
    { answer: [B], known: [B], fallback: [] },
  ];
  for (const { answer, known, fallback } of steps) {
    await dns.answer("one", answer);
    assertEquals([dns.cache.lastKnown("one"), await dns.cache.fallbackFor("one")], [known, fallback]);
  }
});

Deno.test("AddressCache waits once for a hanging lookup, does not repeat it, and uses its late result", async () => {
  const dns = new Fixture();
  await dns.answer("one", [A]);

  // This lookup hangs until `answer()` below.
  dns.clock.pass(LOOKUP_INTERVAL_MS);
  const waiting = dns.cache.fallbackFor("one");
  dns.clock.pass(LOOKUP_TIMEOUT_MS);
  assertEquals(await waiting, [A]);

  dns.clock.pass(LOOKUP_INTERVAL_MS);
  assertEquals(await dns.cache.fallbackFor("one"), [A]);

  await dns.answer("one", [B]);
  assertEquals(dns.lookups.length, 2);
  assertEquals(dns.cache.lastKnown("one"), [B]);
});

Deno.test("AddressCache drops a fallback address once another host resolves to it", async () => {
  const dns = new Fixture();

  await dns.answer("one", [A]);
  await dns.answer("one", null);
  await dns.answer("two", [A]);

  assertEquals(await dns.cache.fallbackFor("one"), []);
});
