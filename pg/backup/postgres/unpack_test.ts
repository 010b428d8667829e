// Tests that an interrupted restore resumes. The fake repository records its reads, and fails once for each key in
// `away`.

import { assertEquals, assertRejects } from "@std/assert";
import { join } from "node:path";
import { listNames } from "../../../base/mod.ts";
import {
  backupKeys,
  type BaseBackup,
  type Bytes,
  type ObjectStore,
  RepositoryUnavailable,
  type RestorePlan,
} from "../archive/mod.ts";
import type { BackupFile, Binaries } from "../../instance/mod.ts";
import { countUnpacked } from "./journal.ts";
import { type BackupManifest, createManifest } from "./manifest.ts";
import { encodePart } from "./part.ts";
import { unpackBackup } from "./unpack.ts";

const LAYOUT = {
  directories: ["base"],
  tablespaces: [],
  major: 18,
  superuser: "postgres",
  hasChecksums: true,
  databases: {},
  databaseNames: {},
  config: null,
  label: "label",
};

/** A full backup of two files, and an incremental in which one has changed and shrunk, and the other is gone. */
async function createChain(): Promise<
  { plan: RestorePlan; manifest: BackupManifest; reads: string[]; away: Set<string> }
> {
  const objects = new Map<string, Bytes>();
  const [reads, away]: [string[], Set<string>] = [[], new Set()];
  const store: ObjectStore = {
    create: (key, bytes) => Promise.resolve(objects.set(key, bytes) && "created"),
    read(key): Promise<Bytes | null> {
      if (!key.includes("manifest")) reads.push(key);
      return away.delete(key)
        ? Promise.reject(new RepositoryUnavailable("Away"))
        : Promise.resolve(objects.get(key)?.slice() ?? null);
    },
    list: () => Promise.resolve([]),
    remove: () => Promise.resolve(),
  };
  const chain: Pick<BaseBackup, "id" | "manifestDigest">[] = [];
  const add = async (id: string, files: BackupFile[], parts: [string, number, string][]): Promise<BackupManifest> => {
    for (const [number, [path, offset, text]] of parts.entries()) {
      const buffer = new Uint8Array(100);
      new TextEncoder().encodeInto(text, buffer);
      await store.create(backupKeys(id).part(number), encodePart(buffer, text.length, [[path, offset, text.length]]));
    }
    const manifest = { ...LAYOUT, files, parts: parts.length };
    chain.push({ id, manifestDigest: await createManifest(store, id, manifest) });
    return manifest;
  };
  await add("1", [{ path: "base/a", bytes: 6 }, { path: "base/b", bytes: 1 }], [
    ["base/a", 0, "abc"],
    ["base/a", 3, "def"],
    ["base/b", 0, "g"],
  ]);
  const manifest = await add("2", [{ path: "base/a", bytes: 5 }], [["base/a", 0, "A"], ["base/a", 3, "D"]]);
  return { plan: { store, chain } as unknown as RestorePlan, manifest, reads, away };
}

Deno.test("unpackBackup() resumes where it was interrupted, but only with its own files", async (t) => {
  const root = await Deno.makeTempDir();
  await using stack = new AsyncDisposableStack();
  stack.defer(() => Deno.remove(root, { recursive: true }));
  const { plan, manifest, reads, away } = await createChain();
  const unpack = (dataDir: string, files = manifest.files): Promise<void> =>
    unpackBackup(plan, { ...manifest, files }, {
      binaries: { major: 18 } as Binaries,
      dataDir,
      purpose: "node",
      signal: new AbortController().signal,
      onProgress: () => {},
    });

  // Interrupts a restore into a new directory at the object `key`.
  const stopAt = async (key: string): Promise<string> => {
    const dataDir = join(root, crypto.randomUUID());
    away.add(key);

    await assertRejects(() => unpack(dataDir), RepositoryUnavailable);

    reads.length = 0;
    return dataDir;
  };
  const keys = [0, 1, 2].map(backupKeys("1").part).concat([0, 1].map(backupKeys("2").part));

  for (const [count, key] of [...keys.entries()].slice(1)) {
    await t.step(`at ${key}`, async () => {
      const dataDir = await stopAt(key);
      assertEquals(await countUnpacked(plan, dataDir), count);
      assertEquals(await countUnpacked({ chain: plan.chain.slice(0, 1) }, dataDir), 0);
      await unpack(dataDir);
      assertEquals(reads.toSorted(), keys.slice(count));
      assertEquals(await Deno.readTextFile(join(dataDir, "base/a")), "AbcDe");
      assertEquals(await listNames(join(dataDir, "base")), ["a"]);
      assertEquals(await countUnpacked(plan, dataDir), 0);
    });
  }

  await t.step("at the empty files, of which there may be a million", async () => {
    const dataDir = await stopAt(backupKeys("2").part(1));
    const files = [...manifest.files, { path: "base/empty", bytes: 0 }];
    const blocker = join(dataDir, "base/empty");
    await Deno.mkdir(blocker);

    await assertRejects(() => unpack(dataDir, files), Error, "directory");

    await Deno.remove(blocker);
    reads.length = 0;
    await unpack(dataDir, files);

    assertEquals(reads, keys.slice(-1));
    assertEquals(await Deno.readTextFile(join(dataDir, "base/a")), "AbcDe");
  });
  await t.step("a file that was removed meanwhile is noticed", async () => {
    const dataDir = await stopAt(backupKeys("2").part(1));
    await Deno.remove(join(dataDir, "base/a"));

    await assertRejects(() => unpack(dataDir), Error, "was modified after the restore was interrupted");
    assertEquals(await countUnpacked(plan, dataDir), 0);
  });
});
