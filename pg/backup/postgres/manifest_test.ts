import { assertEquals, assertRejects } from "@std/assert";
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

Deno.test("readManifest() falls back to the second copy, and rejects a wrong digest or a malformed manifest", async (t) => {
  const stored = new Map<string, Uint8Array<ArrayBuffer>>();
  const store: ObjectStore = {
    create(key, bytes): Promise<"created"> {
      stored.set(key, bytes);
      return Promise.resolve("created");
    },
    read: (key) => Promise.resolve(stored.get(key) ?? null),
    list: () => Promise.resolve([]),
    remove: () => Promise.resolve(),
  };
  const read = (manifestDigest: string): Promise<BackupManifest> => readManifest(store, { id: "1", manifestDigest });
  const validDigest = await createManifest(store, "1", MANIFEST);

  assertEquals(await read(validDigest), MANIFEST);

  // The first copy is damaged, and then missing.
  stored.set("base/1/manifest", Uint8Array.of(1));
  assertEquals(await read(validDigest), MANIFEST);

  stored.delete("base/1/manifest");
  assertEquals(await read(validDigest), MANIFEST);

  const malformedDigest = await createManifest(store, "1", { ...MANIFEST, parts: -1 });
  await assertWording(t, (await assertRejects(() => read(validDigest), Error)).message);
  await assertWording(t, (await assertRejects(() => read(malformedDigest), Error)).message);
});
