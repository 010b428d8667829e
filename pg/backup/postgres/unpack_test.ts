// Tests that an interrupted restore resumes. A backup is stored as a manifest, which lists its files, and as numbered
// "parts" with their content. A journal in the data directory counts the parts that have been unpacked.
//
// The tests restore an incremental backup on top of a full one. `unpack()` does that, and returns the keys of the parts
// that it has read. `afterInterruptionAt(key, test)` first runs a restore that fails when it reads that part.

import { assertEquals, assertRejects } from "@std/assert";
import { join } from "node:path";
import { listNames } from "../../../base/mod.ts";
import { withTempDirectory } from "../../../tests/kits/base/directory.ts";
import { createMemoryStore } from "../../../tests/kits/pg/archive/memory_store.ts";
import { backupKeys, type ObjectStore, RepositoryUnavailable, type RestorePlan } from "../archive/mod.ts";
import type { BackupFile, Binaries } from "../../instance/mod.ts";
import { countUnpacked } from "./journal.ts";
import { type BackupManifest, createManifest } from "./manifest.ts";
import { encodePart } from "./part.ts";
import { unpackBackup } from "./unpack.ts";

/** The fields of a manifest that are the same in both backups. */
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

interface TestBackup {
  readonly id: string;
  readonly files: BackupFile[];
  readonly parts: { path: string; offset: number; text: string }[];
}

const FULL: TestBackup = {
  id: "1",
  files: [{ path: "base/a", bytes: 6 }, { path: "base/b", bytes: 1 }],
  parts: [
    { path: "base/a", offset: 0, text: "abc" },
    { path: "base/a", offset: 3, text: "def" },
    { path: "base/b", offset: 0, text: "g" },
  ],
};
/** File a has changed and shrunk, and file b is gone. */
const INCREMENTAL: TestBackup = {
  id: "2",
  files: [{ path: "base/a", bytes: 5 }],
  parts: [{ path: "base/a", offset: 0, text: "A" }, { path: "base/a", offset: 3, text: "D" }],
};
/** "abcdef" from the full backup, overwritten at offsets 0 and 3, and cut to 5 bytes. */
const RESTORED_FILE_A = "AbcDe";

/** The keys of all parts, in the order of the restore. */
const PART_KEYS = [FULL, INCREMENTAL].flatMap(({ id, parts }) => parts.map((_, number) => backupKeys(id).part(number)));
const LAST_PART = backupKeys(INCREMENTAL.id).part(1);

const REPOSITORY = createMemoryStore();
const FULL_ENTRY = await storeBackup(REPOSITORY, FULL);
/** The tests' plan has only what unpacking reads. */
const PLAN = {
  store: REPOSITORY,
  chain: [FULL_ENTRY, await storeBackup(REPOSITORY, INCREMENTAL)],
} as unknown as RestorePlan;

for (const [unpackedParts, key] of PART_KEYS.entries()) {
  if (unpackedParts === 0) continue;

  Deno.test(`a restore that was interrupted after part ${unpackedParts} reads only the remaining parts`, () =>
    afterInterruptionAt(key, async (dataDir) => {
      assertEquals(await countUnpacked(PLAN, dataDir), unpackedParts);

      const readParts = await unpack(dataDir);

      assertEquals(readParts.toSorted(), PART_KEYS.slice(unpackedParts));
      assertEquals(await Deno.readTextFile(join(dataDir, "base/a")), RESTORED_FILE_A);
      assertEquals(await listNames(join(dataDir, "base")), ["a"]);
      assertEquals(await countUnpacked(PLAN, dataDir), 0, "the journal is gone");
    }));
}

Deno.test("the progress of an interrupted restore does not count for the restore of another backup", async () => {
  for (const key of PART_KEYS.slice(1)) {
    await afterInterruptionAt(key, async (dataDir) => {
      const planForFullBackup = { chain: PLAN.chain.filter(({ id }) => id === FULL.id) };

      assertEquals(await countUnpacked(planForFullBackup, dataDir), 0);
    });
  }
});

Deno.test("a restore that was interrupted while it created the empty files reads only the last part again", () =>
  afterInterruptionAt(LAST_PART, async (dataDir) => {
    const files = [...INCREMENTAL.files, { path: "base/empty", bytes: 0 }];
    // A directory in the empty file's place interrupts the restore a second time.
    const blocker = join(dataDir, "base/empty");
    await Deno.mkdir(blocker);
    await assertRejects(() => unpack(dataDir, { files }), Error, "directory");
    await Deno.remove(blocker);

    const readParts = await unpack(dataDir, { files });

    assertEquals(readParts, [LAST_PART]);
    assertEquals(await Deno.readTextFile(join(dataDir, "base/a")), RESTORED_FILE_A);
  }));

Deno.test("a restore discards its progress if a file was removed during the interruption", () =>
  afterInterruptionAt(LAST_PART, async (dataDir) => {
    await Deno.remove(join(dataDir, "base/a"));

    await assertRejects(() => unpack(dataDir), Error, "was modified after the restore was interrupted");

    assertEquals(await countUnpacked(PLAN, dataDir), 0);
  }));

function manifestOf({ files, parts }: TestBackup): BackupManifest {
  return { ...LAYOUT, files, parts: parts.length };
}

/** Stores a backup, and returns its entry in the catalog. */
async function storeBackup(store: ObjectStore, backup: TestBackup): Promise<{ id: string; manifestDigest: string }> {
  for (const [number, { path, offset, text }] of backup.parts.entries()) {
    const buffer = new Uint8Array(100); // With room for the index that `encodePart()` appends.
    new TextEncoder().encodeInto(text, buffer);
    await store.create(
      backupKeys(backup.id).part(number),
      encodePart(buffer, text.length, [[path, offset, text.length]]),
    );
  }
  return { id: backup.id, manifestDigest: await createManifest(store, backup.id, manifestOf(backup)) };
}

/** Restores both backups, and returns the keys of the parts that it has read. The part `failAt` is unavailable. */
async function unpack(dataDir: string, { failAt = "", files = INCREMENTAL.files } = {}): Promise<string[]> {
  const readKeys: string[] = [];
  const read: ObjectStore["read"] = async (key) => {
    if (key === failAt) throw new RepositoryUnavailable("Away");
    readKeys.push(key);
    return (await REPOSITORY.read(key))?.slice() ?? null;
  };
  await unpackBackup(
    { ...PLAN, store: { ...REPOSITORY, read } },
    { ...manifestOf(INCREMENTAL), files },
    {
      binaries: { major: 18 } as Binaries,
      dataDir,
      purpose: "node",
      signal: new AbortController().signal,
      onProgress: () => {},
    },
  );
  return readKeys.filter((key) => !key.includes("manifest"));
}

/** Runs a test on the data directory of a restore that was interrupted at a part. */
function afterInterruptionAt(key: string, test: (dataDir: string) => Promise<void>): Promise<void> {
  return withTempDirectory(async (root) => {
    const dataDir = join(root, "data");
    await assertRejects(() => unpack(dataDir, { failAt: key }), RepositoryUnavailable);
    await test(dataDir);
  });
}
