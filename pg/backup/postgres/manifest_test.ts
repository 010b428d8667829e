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

Deno.test("a manifest or its copy must be the catalog's, and have the right shape", async (t) => {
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
  const good = await createManifest(store, "1", MANIFEST);
  assertEquals(await read(good), MANIFEST);
  stored.set("base/1/manifest", Uint8Array.of(1));
  assertEquals(await read(good), MANIFEST);
  stored.delete("base/1/manifest");
  assertEquals(await read(good), MANIFEST);
  const other = await createManifest(store, "1", { ...MANIFEST, parts: -1 });
  await assertWording(t, (await assertRejects(() => read(good), Error)).message);
  await assertWording(t, (await assertRejects(() => read(other), Error)).message);
});
