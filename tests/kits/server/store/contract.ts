import { assert, assertEquals } from "@std/assert";
import { Buffer } from "node:buffer";
import { randomBytes } from "node:crypto";
import type { ObjectStore } from "../../../../pg/backup/archive/mod.ts";

/** One more than a page of S3. */
const MANY = 1001;

export function randomObject(sizeBytes: number): Uint8Array<ArrayBuffer> {
  return new Uint8Array(randomBytes(sizeBytes));
}

/** Asserts the content of an object, without printing it. */
export async function assertStored(store: ObjectStore, key: string, bytes: Uint8Array | undefined): Promise<void> {
  const found = await store.read(key);
  assert(found && bytes && Buffer.compare(found, bytes) === 0, `${key} differs`);
}

/** Checks an empty store. `fill` makes an object in the existing folder `many`, if there is a quicker way. */
export async function checkStoreContract(
  t: Deno.TestContext,
  store: ObjectStore,
  fill: (key: string) => Promise<unknown> = (key) => store.create(key, randomObject(1)),
): Promise<void> {
  await t.step("an object of any size is kept and never replaced", async () => {
    for (const size of [0, 1, 20 * 1024 * 1024]) {
      const [key, bytes] = [`a/base/b/manifest_a-b.${size}`, randomObject(size)];
      assertEquals(await store.create(key, bytes), "created");
      assertEquals(await store.create(key, new Uint8Array(size || 1)), "exists");
      await assertStored(store, key, bytes);
    }
  });
  await t.step("a removed object is missing, and its key is free", async () => {
    for (let round = 0; round < 2; round++) {
      await store.remove("gone/x");
      assertEquals(await store.read("gone/x"), null);
      assertEquals(await store.list("gone"), []);
      assertEquals(await store.create("gone/x", randomObject(9)), "created");
    }
  });
  await t.step("one of several creates at once wins", async () => {
    const objects = Array.from({ length: 8 }, () => randomObject(30_000));
    const results = await Promise.all(objects.map((bytes) => store.create("race/x", bytes)));
    assertEquals(results.filter((result) => result === "created").length, 1);
    await assertStored(store, "race/x", objects[results.indexOf("created")]);
  });
  await t.step("a list has only the folder's own objects, sorted", async () => {
    for (const key of ["a/w/b", "a/w/C", "a/w/.a", "a/w/d/e", "a/wx", "top"]) {
      await store.create(key, randomObject(1));
    }
    assertEquals(await store.list("a/w"), [".a", "C", "b"]);
    assertEquals(await store.list(""), ["top"]);
  });
  await t.step("a long list is complete", async () => {
    const names = Array.from({ length: MANY }, (_, index) => `${index}`);
    await store.create("many/0", randomObject(1));
    for (let at = 1; at < MANY; at += 8) {
      await Promise.all(names.slice(at, at + 8).map((name) => fill(`many/${name}`)));
    }
    assertEquals(await store.list("many"), names.sort());
  });
}
