// The Raft log's file store, on real directories. The log is a series of segment files, preallocated with zeros. Its
// base is the position after which its entries start. The hard state is Raft's term, vote and commit index.
//
// - `storeEntry(index, term, bytes)` and `storeEntries(first, last, term, bytes)` build entries.
// - `writeSnapshot(store, index, term)` commits a snapshot. `compact()` and `reset()` also take an index and a term.
// - `reopenedStore()` opens a directory as node 1 of cluster "test", closes it again and returns what it recovered.

import { assert, assertEquals, assertRejects, assertStringIncludes, assertThrows } from "@std/assert";
import { InvariantError, listNames } from "../../base/mod.ts";
import { withTempDirectory } from "../../tests/kits/base/directory.ts";
import { assertSame } from "../../tests/kits/raft/file/crash_script.ts";
import { flipBitAt, reopenedStore, SMALL_SEGMENTS } from "../../tests/kits/raft/file/directory_kit.ts";
import { storeEntries, storeEntry, TEST_IDENTITY, writeSnapshot } from "../../tests/kits/raft/file/store_kit.ts";
import type { RaftLogStore, StoredLog } from "../ports.ts";
import { CorruptLogError, ForeignStoreError, StoreLockedError } from "./errors.ts";
import { logSegmentName } from "./segment_header.ts";
import { snapshotName } from "./snapshot_file.ts";
import { createFileLogStore } from "./store.ts";

const HARD_STATE = { term: 3, votedFor: 2, commit: 0 };
const SEGMENT_HEADER_BYTES = 512;

/** Runs a test with an open store in a new directory. The test closes the store. */
function withOpenStore(run: (store: RaftLogStore, path: string) => Promise<void>): Promise<void> {
  return withTempDirectory(async (path) => {
    const store = createFileLogStore(path, SMALL_SEGMENTS);
    await store.open(TEST_IDENTITY);
    await run(store, path);
  });
}

/** Like `reopenedStore()`, but adds the store's warnings to a list. */
function reopenWithWarnings(path: string, warnings: string[]): Promise<StoredLog> {
  return reopenedStore(path, { ...SMALL_SEGMENTS, warn: (message) => warnings.push(message) });
}

function indexesOf({ entries }: StoredLog): number[] {
  return entries.map(({ index }) => index);
}

/** Writes right after the last nonzero byte of a file, like an interrupted write. Returns the offset. */
async function writeAfterData(file: string, fragment: ArrayLike<number>): Promise<number> {
  const bytes = await Deno.readFile(file);
  const offset = bytes.findLastIndex((byte) => byte !== 0) + 1;
  bytes.set(fragment, offset);
  await Deno.writeFile(file, bytes);
  return offset;
}

Deno.test("open() creates an empty store in a directory that does not exist", () =>
  withTempDirectory(async (path) => {
    const stored = await reopenedStore(`${path}/a/b`);

    assertEquals(stored.entries, []);
    assertEquals(stored.snapshot, null);
  }));

Deno.test("a reopened store has everything that was appended", () =>
  withTempDirectory(async (path) => {
    const store = createFileLogStore(path, SMALL_SEGMENTS);
    const empty = await store.open(TEST_IDENTITY);
    // About 100 kB, which fill several of the 16 KiB segments.
    const written = storeEntries(1, 200, 3, 500);
    const batchSize = 7;

    for (let start = 0; start < written.length; start += batchSize) {
      await store.append({ hardState: HARD_STATE, entries: written.slice(start, start + batchSize) });
    }
    await store.close();

    const expected = { ...empty, hardState: HARD_STATE, entries: written };
    assertSame(await reopenedStore(path), expected);
    // The first recovery has changed nothing.
    assertSame(await reopenedStore(path), expected);
  }));

// An incarnation is the number that tells a node's successive data directories apart.
Deno.test("open() keeps the incarnation that the store was created with", () =>
  withTempDirectory(async (path) => {
    await reopenedStore(path);
    const store = createFileLogStore(path, SMALL_SEGMENTS);

    const reopened = await store.open({ ...TEST_IDENTITY, incarnation: TEST_IDENTITY.incarnation + 1 });
    await store.close();

    assertEquals(reopened.identity, TEST_IDENTITY);
  }));

Deno.test("open() refuses a directory until the store that uses it is closed", () =>
  withOpenStore(async (store, path) => {
    await assertRejects(() => reopenedStore(path), StoreLockedError, path);

    await store.close();
    await reopenedStore(path);
  }));

/** Opens a store in another process. Returns a function that kills it, with no chance to release its lock. */
async function openInChildProcess(path: string): Promise<() => Promise<void>> {
  const program = `import { createFileLogStore } from "${import.meta.resolve("./store.ts")}";
    const store = createFileLogStore(${JSON.stringify(path)});
    await store.open(${JSON.stringify(TEST_IDENTITY)});
    console.log("open");
    await Deno.stdin.readable.getReader().read();`;
  const command = new Deno.Command(Deno.execPath(), { args: ["eval", program], stdin: "piped", stdout: "piped" });
  const child = command.spawn();
  const output = child.stdout.getReader();
  const { value } = await output.read();
  assertEquals(new TextDecoder().decode(value).trim(), "open");
  return async () => {
    child.kill("SIGKILL");
    await output.cancel();
    await child.stdin.abort().catch(() => {});
    await child.status;
  };
}

Deno.test("open() refuses a directory until the process that uses it has died", () =>
  withTempDirectory(async (path) => {
    const killChild = await openInChildProcess(path);
    await assertRejects(() => reopenedStore(path), StoreLockedError);

    await killChild();
    await reopenedStore(path);
  }));

for (const [owner, other] of [["cluster", { clusterId: "other" }], ["node", { nodeId: 2 }]] as const) {
  Deno.test(`open() refuses another ${owner}'s directory`, () =>
    withTempDirectory(async (path) => {
      await reopenedStore(path);
      const store = createFileLogStore(path, SMALL_SEGMENTS);

      await assertRejects(() => store.open({ ...TEST_IDENTITY, ...other }), ForeignStoreError, "node 1 of cluster");

      // Its owner can still open it.
      await reopenedStore(path);
    }));
}

Deno.test("open() refuses a snapshot of another cluster", () =>
  withTempDirectory(async (path) => {
    const other = createFileLogStore(`${path}/other`, SMALL_SEGMENTS);
    await other.open({ ...TEST_IDENTITY, clusterId: "other" });

    await writeSnapshot(other, 4, 1);
    await other.close();
    await reopenedStore(`${path}/mine`);
    const name = snapshotName(4, 1);
    await Deno.copyFile(`${path}/other/${name}`, `${path}/mine/${name}`);

    await assertRejects(() => reopenedStore(`${path}/mine`), ForeignStoreError);
  }));

Deno.test("open() fails if there are snapshots but no log", () =>
  withOpenStore(async (store, path) => {
    await writeSnapshot(store, 4, 1);
    await store.close();
    for (const name of await listNames(path)) {
      if (name.endsWith(".log")) await Deno.remove(`${path}/${name}`);
    }

    const error = await assertRejects(() => reopenedStore(path), CorruptLogError);

    assertEquals(error.file, `${path}/${logSegmentName(1)}`);
  }));

Deno.test("open() truncates an incomplete last record, with a single warning", () =>
  withOpenStore(async (store, path) => {
    await store.append({ hardState: null, entries: storeEntries(1, 2, 1) });
    await store.close();
    const file = `${path}/${logSegmentName(1)}`;
    // The byte that begins every record, and four more of its 32-byte header.
    const startOfRecord = [0xa7, 1, 0, 0, 77];
    const offset = await writeAfterData(file, startOfRecord);
    const warnings: string[] = [];

    const reopened = await reopenWithWarnings(path, warnings);
    await reopenWithWarnings(path, warnings);

    assertEquals(indexesOf(reopened), [1, 2]);
    assertEquals(warnings.length, 1);
    assertStringIncludes(warnings.join(), `"${file}"`);
    assertStringIncludes(warnings.join(), `at byte ${offset}`);
  }));

Deno.test("open() removes a segment whose header is incomplete, with a single warning", () =>
  withTempDirectory(async (path) => {
    await reopenedStore(path);
    // The store has preallocated this file, but not yet written to it.
    const nextSegment = `${path}/${logSegmentName(2)}`;
    const startOfHeader = new TextEncoder().encode("PGRA");
    await writeAfterData(nextSegment, startOfHeader);
    const warnings: string[] = [];

    await reopenWithWarnings(path, warnings);
    assertEquals(warnings.length, 1);
    assertStringIncludes(warnings.join(), `"${nextSegment}"`);

    await reopenWithWarnings(path, warnings);
    assertEquals(warnings.length, 1);
  }));

Deno.test("open() reports where a record is damaged, instead of truncating the log there", () =>
  withOpenStore(async (store, path) => {
    await store.append({ hardState: null, entries: storeEntries(1, 2, 1) });
    await store.append({ hardState: null, entries: storeEntries(3, 4, 1) });
    await store.close();
    const file = `${path}/${logSegmentName(1)}`;
    const inFirstRecord = SEGMENT_HEADER_BYTES + 88;
    await flipBitAt(file, inFirstRecord);
    const before = await Deno.readFile(file);

    const error = await assertRejects(() => reopenedStore(path), CorruptLogError);

    assertEquals(error.file, file);
    assertEquals(error.offset, SEGMENT_HEADER_BYTES, "where the first record starts");
    assertEquals(await Deno.readFile(file), before);
  }));

/** Fills many segments with entries 1 to 60 of term 3. */
async function appendSixtyEntries(store: RaftLogStore): Promise<void> {
  for (const entry of storeEntries(1, 60, 3, 3000)) await store.append({ hardState: HARD_STATE, entries: [entry] });
}

Deno.test("compact() removes the segments that a snapshot covers", () =>
  withOpenStore(async (store, path) => {
    await appendSixtyEntries(store);
    const before = await listNames(path);
    await writeSnapshot(store, 50, 3);

    await store.compact(50, 3);

    const segments = (await listNames(path)).filter((name) => name.endsWith(".log"));
    // Only 10 of the 60 entries are still needed.
    assert(segments.length < before.length / 2, `${segments.length} of ${before.length} are left`);
    await store.close();
  }));

Deno.test("a reopened store starts after its furthest compaction", () =>
  withOpenStore(async (store, path) => {
    await appendSixtyEntries(store);
    await writeSnapshot(store, 50, 3);

    await store.compact(50, 3);
    await store.compact(40, 3);
    await store.close();

    const reopened = await reopenedStore(path);
    assertEquals(reopened.baseIndex, 50);
    assertEquals(reopened.baseTerm, 3);
    // What a snapshot covers is committed, so the commit index has risen with the base.
    assertEquals(reopened.hardState, { ...HARD_STATE, commit: 50 });
    assertEquals(indexesOf(reopened), [51, 52, 53, 54, 55, 56, 57, 58, 59, 60]);
  }));

Deno.test("reset() restarts the log after the snapshot", () =>
  withOpenStore(async (store, path) => {
    await store.append({ hardState: HARD_STATE, entries: storeEntries(1, 90, 2) });
    await writeSnapshot(store, 500, 3);

    await store.reset(500, 3);
    await store.append({ hardState: null, entries: storeEntries(501, 502, 3) });
    await store.close();

    const reopened = await reopenedStore(path);
    assertEquals(reopened.baseIndex, 500);
    assertEquals(reopened.baseTerm, 3);
    assertEquals(indexesOf(reopened), [501, 502]);
    // What a snapshot covers is committed.
    assertEquals(reopened.hardState, { ...HARD_STATE, commit: 500 });
  }));

// In each case, the log has entries 1 to 9 of term 2. `index` and `term` are those of the snapshot.
for (
  const { name, index, term, baseIndex, entryCount } of [
    { name: "keeps a log that agrees with the snapshot", index: 7, term: 2, baseIndex: 0, entryCount: 9 },
    { name: "drops a log that conflicts with the snapshot", index: 7, term: 3, baseIndex: 7, entryCount: 0 },
    { name: "drops a log that does not reach the snapshot", index: 12, term: 3, baseIndex: 12, entryCount: 0 },
  ]
) {
  Deno.test(`open() ${name}`, () =>
    withOpenStore(async (store, path) => {
      await store.append({ hardState: HARD_STATE, entries: storeEntries(1, 9, 2) });
      await writeSnapshot(store, index, term);
      await store.close();

      const reopened = await reopenedStore(path);

      assertEquals(reopened.baseIndex, baseIndex);
      assertEquals(reopened.entries.length, entryCount);
      assertSame(await reopenedStore(path), reopened);
    }));
}

Deno.test("open() names the missing snapshot that the log begins after", () =>
  withOpenStore(async (store, path) => {
    await store.append({ hardState: HARD_STATE, entries: storeEntries(1, 9, 2) });
    await writeSnapshot(store, 7, 2);
    await store.compact(6, 2);
    await store.close();
    await Deno.remove(`${path}/${snapshotName(7, 2)}`);

    const error = await assertRejects(() => reopenedStore(path), CorruptLogError, "no snapshot");

    // The log only knows that it needs a snapshot up to its base.
    assertEquals(error.file, `${path}/${snapshotName(6, 2)}`);
  }));

Deno.test("append() takes entries larger than a segment", () =>
  withTempDirectory(async (path) => {
    const store = createFileLogStore(path, SMALL_SEGMENTS);
    const empty = await store.open(TEST_IDENTITY);
    const written = [storeEntry(1, 1), storeEntry(2, 1, 3_000_000), storeEntry(3, 1), storeEntry(4, 1)];

    for (const entry of written) await store.append({ hardState: null, entries: [entry] });
    await store.close();

    assertSame(await reopenedStore(path), { ...empty, entries: written });
  }));

Deno.test("append() rejects an entry over 64 MiB without failing the store", () =>
  withOpenStore(async (store, path) => {
    const large = { ...storeEntry(1, 1), data: new Uint8Array(64 * 1024 * 1024 + 1) };

    await assertRejects(() => store.append({ hardState: null, entries: [large] }), RangeError);

    await store.append({ hardState: null, entries: [storeEntry(1, 1)] });
    await store.close();
    assertEquals(indexesOf(await reopenedStore(path)), [1]);
  }));

Deno.test("the store enforces Raft's invariants", (t) =>
  withOpenStore(async (store) => {
    // The steps share a store, which stays usable after a rejection. Its log stays empty.
    const saveHardState = (changes: Partial<typeof HARD_STATE>): Promise<void> =>
      store.append({ hardState: { ...HARD_STATE, ...changes }, entries: [] });

    await t.step("rejects a gap before an entry", async () => {
      await assertRejects(() => store.append({ hardState: null, entries: [storeEntry(2, 1)] }), InvariantError);
    });

    await t.step("rejects a commit index beyond the log", async () => {
      await assertRejects(() => saveHardState({ commit: 1 }), InvariantError);
    });

    await t.step("rejects a lower term", async () => {
      await saveHardState({ term: 3 });

      await assertRejects(() => saveHardState({ term: 2 }), InvariantError);
    });

    await t.step("rejects a second vote in a term", async () => {
      await saveHardState({ votedFor: 2 });

      await assertRejects(() => saveHardState({ votedFor: 1 }), InvariantError);
    });

    await t.step("rejects a compaction that no snapshot covers", async () => {
      await assertRejects(() => store.compact(1, 1), InvariantError);
    });

    await store.close();
  }));

Deno.test("createFileLogStore() refuses segments too small to use", () => {
  assertThrows(() => createFileLogStore("x", { segmentBytes: 100 }), RangeError);
});

/** Writes to a store with entries 1 to 5 and a snapshot at 3, and the indexes that each leaves in the log. */
const WRITES: readonly { name: string; write: (store: RaftLogStore) => Promise<void>; indexes: number[] }[] = [
  {
    name: "an append",
    write: (store) => store.append({ hardState: null, entries: [storeEntry(6, 3, 150)] }),
    indexes: [1, 2, 3, 4, 5, 6],
  },
  {
    name: "an append to the next segment",
    write: (store) => store.append({ hardState: null, entries: [storeEntry(6, 3, SMALL_SEGMENTS.segmentBytes)] }),
    indexes: [1, 2, 3, 4, 5, 6],
  },
  { name: "a compaction", write: (store) => store.compact(3, 3), indexes: [4, 5] },
  { name: "a reset", write: (store) => store.reset(3, 3), indexes: [] },
];

for (const { name, write, indexes } of WRITES) {
  Deno.test(`close() lets ${name} finish`, async () => {
    // Each delay makes close() arrive at another stage of the write.
    for (let microtasks = 0; microtasks < 16; microtasks++) {
      await withOpenStore(async (store, path) => {
        await store.append({ hardState: HARD_STATE, entries: storeEntries(1, 5, 3, 100) });
        await writeSnapshot(store, 3, 3);

        const writing = write(store);
        for (let count = 0; count < microtasks; count++) await Promise.resolve();
        await Promise.all([writing, store.close()]);

        assertEquals(indexesOf(await reopenedStore(path)), indexes);
      });
    }
  });
}
