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

Deno.test("openKeyRing() generates a key pair once, readable only by its owner", () =>
  inDirectory(async (directory) => {
    const first = await openKeyRing(directory);
    const again = await openKeyRing(directory);
    assertEquals(first.pairs().length, 1);
    assertEquals(again.pairs(), first.pairs());

    const { mode } = await Deno.stat(join(directory, "member_keys.json"));
    assertEquals((mode ?? 0) & 0o777, 0o600);
  }));

Deno.test("next() generates a key only once the newest is published, and keeps a limited number of old ones", () =>
  inDirectory(async (directory) => {
    const ring = await openKeyRing(directory);
    const first = await ring.next(undefined);
    assertEquals(first, ring.pairs()[0]?.publicKey);

    let listed = first;
    for (let count = 0; count < MAX_KEY_PAIRS; count++) {
      const next = await ring.next(listed);
      assertNotEquals(next, listed);
      // Until the new key is published, it is returned again.
      assertEquals(await ring.next(listed), next);
      listed = next;
    }
    assertEquals(ring.pairs().length, MAX_KEY_PAIRS);
    assertEquals((await openKeyRing(directory)).pairs(), ring.pairs());
  }));
