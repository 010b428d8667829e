// Tests reading a backup's manifest. It is stored twice, and is verified by a digest from the backup catalog.
// `assertWording()` compares a message with its snapshot.

import { assertEquals, assertRejects, assertStringIncludes } from "@std/assert";
import { createMemoryStore } from "../../../tests/kits/pg/archive/memory_store.ts";
import { wordingOf } from "../../../tests/wording/mod.ts";
import type { ObjectStore } from "../archive/mod.ts";
import { type BackupManifest, createManifest, readManifest } from "./manifest.ts";

const assertWording = wordingOf(import.meta.url);

const MANIFEST: BackupManifest = {
  directories: ["base"],
  tablespaces: [],
  files: [{ path: "PG_VERSION", bytes: 3 }],
  major: 18,
  superuser: "postgres",
  hasChecksums: true,
  databases: {},
  databaseNames: {},
  config: null,
  label: "",
  parts: 1,
};

const BACKUP_ID = "1";
const FIRST_COPY = "base/1/manifest";

/** A repository with both copies of a manifest, and the backup's entry in the catalog. */
async function storeManifest(
  manifest: BackupManifest,
): Promise<{ store: ObjectStore; backup: { id: string; manifestDigest: string } }> {
  const store = createMemoryStore();
  return { store, backup: { id: BACKUP_ID, manifestDigest: await createManifest(store, BACKUP_ID, manifest) } };
}

Deno.test("readManifest() returns what createManifest() has stored", async () => {
  const { store, backup } = await storeManifest(MANIFEST);

  assertEquals(await readManifest(store, backup), MANIFEST);
});

Deno.test("readManifest() falls back to the second copy if the first is missing", async () => {
  const { store, backup } = await storeManifest(MANIFEST);
  await store.remove(FIRST_COPY);

  assertEquals(await readManifest(store, backup), MANIFEST);
});

Deno.test("readManifest() falls back to the second copy if the first is damaged", async () => {
  const { store, backup } = await storeManifest(MANIFEST);
  await store.remove(FIRST_COPY);
  await store.create(FIRST_COPY, Uint8Array.of(1));

  assertEquals(await readManifest(store, backup), MANIFEST);
});

Deno.test("readManifest() rejects a manifest that does not match the catalog's digest", async (t) => {
  const { backup } = await storeManifest(MANIFEST);
  const { store: forgedStore } = await storeManifest({ ...MANIFEST, parts: -1 });

  const error = await assertRejects(() => readManifest(forgedStore, backup), Error);

  assertStringIncludes(error.message, "does not match the backup catalog");
  await assertWording(t, error.message);
});

Deno.test("readManifest() rejects a malformed manifest", async (t) => {
  const { store, backup } = await storeManifest({ ...MANIFEST, parts: -1 });

  const error = await assertRejects(() => readManifest(store, backup), Error);

  assertStringIncludes(error.message, "has an unsupported format");
  await assertWording(t, error.message);
});
