// A key ring stores the key pairs with which a node authenticates to its peers, newest first. `next(registered)` takes
// the public key that the cluster has registered for the node, and returns the one to register next.
import { assertEquals, assertNotEquals } from "@std/assert";
import { join } from "node:path";
import { MAX_KEY_PAIRS } from "../../../raft/transport/mod.ts";
import { openKeyRing } from "./key_ring.ts";

async function inDirectory(run: (directory: string) => Promise<void>): Promise<void> {
  const directory = await Deno.makeTempDir({ prefix: "pgraft-keys-" });
  try {
    await run(directory);
  } finally {
    await Deno.remove(directory, { recursive: true });
  }
}

Deno.test("openKeyRing() generates a key pair only the first time", () =>
  inDirectory(async (directory) => {
    const first = await openKeyRing(directory);
    const second = await openKeyRing(directory);

    assertEquals(first.pairs().length, 1);
    assertEquals(second.pairs(), first.pairs());
  }));

Deno.test("openKeyRing() stores the keys in a file that only its owner can read", () =>
  inDirectory(async (directory) => {
    await openKeyRing(directory);

    const { mode } = await Deno.stat(join(directory, "member_keys.json"));
    assertEquals((mode ?? 0) & 0o777, 0o600);
  }));

Deno.test("next() returns the existing key while none is registered", () =>
  inDirectory(async (directory) => {
    const ring = await openKeyRing(directory);
    const [existing] = ring.pairs();

    const next = await ring.next(undefined);

    assertEquals(next, existing?.publicKey);
  }));

Deno.test("next() generates one successor for a registered key, however often it is called", () =>
  inDirectory(async (directory) => {
    const ring = await openKeyRing(directory);
    const registered = await ring.next(undefined);

    const successor = await ring.next(registered);
    const repeated = await ring.next(registered);

    assertNotEquals(successor, registered);
    assertEquals(repeated, successor);
  }));

Deno.test("next() stores a limited number of key pairs", () =>
  inDirectory(async (directory) => {
    const ring = await openKeyRing(directory);
    let registered = await ring.next(undefined);

    // With the first pair, this makes one more than the limit.
    for (let count = 0; count < MAX_KEY_PAIRS; count++) {
      const successor = await ring.next(registered);
      assertNotEquals(successor, registered);
      registered = successor;
    }

    const reopened = await openKeyRing(directory);
    assertEquals(ring.pairs().length, MAX_KEY_PAIRS);
    assertEquals(reopened.pairs(), ring.pairs());
  }));
