// The file store on real directories. `storeEntries(first, last, term, bytes)` builds entries, and `reopenedStore()`
// opens a directory, closes it again and returns what it recovered.

import { assert, assertEquals, assertRejects, assertThrows } from "@std/assert";
import { InvariantError, listNames } from "../../base/mod.ts";
import { withTempDirectory } from "../../tests/kits/base/directory.ts";
import { assertSame } from "../../tests/kits/raft/file/crash_script.ts";
import { flipBitAt, reopenedStore, SMALL_SEGMENTS } from "../../tests/kits/raft/file/directory_kit.ts";
import { storeEntries, storeEntry, TEST_IDENTITY, writeSnapshot } from "../../tests/kits/raft/file/store_kit.ts";
import { CorruptLogError, ForeignStoreError, StoreLockedError } from "./errors.ts";
import { logSegmentName } from "./segment_header.ts";
import { snapshotName } from "./snapshot_file.ts";
import { createFileLogStore } from "./store.ts";

const atOffsetMessage = (offset: number): string => `at byte ${offset}`;

const HARD_STATE = { term: 3, votedFor: 2, commit: 0 };

Deno.test("a reopened store has everything that was appended", () =>
  withTempDirectory(async (path) => {
    const store = createFileLogStore(`${path}/a/b`, SMALL_SEGMENTS);
    const first = await store.open(TEST_IDENTITY);
    assertEquals(first.entries, []);
    assertEquals(first.snapshot, null);

    const written = storeEntries(1, 200, 3, 500);
    for (let start = 0; start < written.length; start += 7) {
      const batch = written.slice(start, start + 7);
      await store.append({ hardState: HARD_STATE, entries: batch });
    }
    await store.close();
    const expected = { ...first, hardState: HARD_STATE, entries: written };
    assertSame(await reopenedStore(`${path}/a/b`), expected);
    assertSame(await reopenedStore(`${path}/a/b`), expected);
  }));

Deno.test("open() keeps the incarnation that the store was created with", () =>
  withTempDirectory(async (path) => {
    await reopenedStore(path);
    const store = createFileLogStore(path, SMALL_SEGMENTS);
    const reopened = await store.open({ ...TEST_IDENTITY, incarnation: 5 });
    await store.close();

    assertEquals(reopened.identity, TEST_IDENTITY);
  }));

Deno.test("open() refuses a directory that is in use, and names it", () =>
  withTempDirectory(async (path) => {
    const store = createFileLogStore(path, SMALL_SEGMENTS);
    await store.open(TEST_IDENTITY);

    const error = await assertRejects(() => reopenedStore(path), StoreLockedError);

    assert(error.message.includes(path), error.message);
    await store.close();
    await reopenedStore(path);
  }));

Deno.test("open() refuses a directory that another process uses", () =>
  withTempDirectory(async (path) => {
    const module = new URL("./store.ts", import.meta.url).href;
    const program = `import { createFileLogStore } from "${module}";
      const store = createFileLogStore(${JSON.stringify(path)});
      await store.open(${JSON.stringify(TEST_IDENTITY)});

      console.log("open");
      await Deno.stdin.readable.getReader().read();`;
    const child = new Deno.Command(Deno.execPath(), { args: ["eval", program], stdin: "piped", stdout: "piped" })
      .spawn();
    const output = child.stdout.getReader();
    const ready = new TextDecoder().decode((await output.read()).value);

    assertEquals(ready.trim(), "open");
    await assertRejects(() => reopenedStore(path), StoreLockedError);

    // SIGKILL gives the child no chance to release the lock itself.
    child.kill("SIGKILL");
    await output.cancel();
    await child.stdin.abort().catch(() => {});
    await child.status;
    await reopenedStore(path);
  }));

Deno.test("open() refuses another cluster's or node's directory", () =>
  withTempDirectory(async (path) => {
    await reopenedStore(path);
    const store = createFileLogStore(path, SMALL_SEGMENTS);
    for (const other of [{ clusterId: "other" }, { nodeId: 2 }]) {
      const open = store.open({ ...TEST_IDENTITY, ...other });
      const error = await assertRejects(() => open, ForeignStoreError);
      assert(error.message.includes("node 1 of cluster"), error.message);
    }
    await reopenedStore(path);
  }));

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
  withTempDirectory(async (path) => {
    const store = createFileLogStore(path, SMALL_SEGMENTS);
    await store.open(TEST_IDENTITY);

    await writeSnapshot(store, 4, 1);
    await store.close();
    for (const name of await listNames(path)) {
      if (name.endsWith(".log")) await Deno.remove(`${path}/${name}`);
    }
    const error = await assertRejects(() => reopenedStore(path), CorruptLogError);

    assertEquals(error.file, `${path}/${logSegmentName(1)}`);
  }));

Deno.test("open() truncates a torn tail, and warns once with the file and offset", () =>
  withTempDirectory(async (path) => {
    const store = createFileLogStore(path, SMALL_SEGMENTS);
    await store.open(TEST_IDENTITY);

    await store.append({ hardState: null, entries: storeEntries(1, 2, 1) });
    await store.close();
    const file = `${path}/${logSegmentName(1)}`;
    const bytes = await Deno.readFile(file);
    const end = bytes.findLastIndex((byte) => byte !== 0) + 1;

    // The first bytes of a record that was never completed.
    bytes.set([0xa7, 1, 0, 0, 77], end);
    await Deno.writeFile(file, bytes);
    const warnings: string[] = [];
    const warn = (message: string): number => warnings.push(message);
    const reopened = await reopenedStore(path, { ...SMALL_SEGMENTS, warn });
    assertEquals(reopened.entries.length, 2);
    assertEquals(warnings.length, 1);
    assert(warnings[0]?.includes(`"${file}"`), warnings[0]);
    assert(warnings[0]?.includes(atOffsetMessage(end)), warnings[0]);

    await reopenedStore(path, { ...SMALL_SEGMENTS, warn });
    assertEquals(warnings.length, 1);
  }));

Deno.test("open() removes a segment whose header is incomplete, with a warning", () =>
  withTempDirectory(async (path) => {
    await reopenedStore(path);
    const file = `${path}/${logSegmentName(2)}`;
    const bytes = await Deno.readFile(file);

    // "PGRA", the first bytes of a header, in the preallocated next segment.
    bytes.set([80, 71, 82, 65], 0);
    await Deno.writeFile(file, bytes);
    const warnings: string[] = [];
    const warn = (message: string): number => warnings.push(message);
    await reopenedStore(path, { ...SMALL_SEGMENTS, warn });
    assertEquals(warnings.length, 1);
    assert(warnings[0]?.includes(`"${file}"`), warnings[0]);

    await reopenedStore(path, { ...SMALL_SEGMENTS, warn });
    assertEquals(warnings.length, 1);
  }));

Deno.test("open() refuses a flipped bit before the tail, with file and byte", () =>
  withTempDirectory(async (path) => {
    const store = createFileLogStore(path, SMALL_SEGMENTS);
    await store.open(TEST_IDENTITY);

    await store.append({ hardState: null, entries: storeEntries(1, 2, 1) });
    await store.append({ hardState: null, entries: storeEntries(3, 4, 1) });
    await store.close();
    const file = `${path}/${logSegmentName(1)}`;

    // Byte 600 is in the first record, which follows the 512-byte header.
    await flipBitAt(file, 600);
    const before = await Deno.readFile(file);
    const error = await assertRejects(() => reopenedStore(path), CorruptLogError);

    assertEquals([error.file, error.offset], [file, 512]);
    assertEquals(await Deno.readFile(file), before);
  }));

Deno.test("compact() removes the segments that a snapshot covers", () =>
  withTempDirectory(async (path) => {
    const store = createFileLogStore(path, SMALL_SEGMENTS);
    await store.open(TEST_IDENTITY);

    const written = storeEntries(1, 60, 3, 3000);
    for (const entry of written) {
      await store.append({ hardState: HARD_STATE, entries: [entry] });
    }
    const before = (await listNames(path)).length;
    await writeSnapshot(store, 50, 3);
    await store.compact(50, 3);
    const after = (await listNames(path)).filter((name) => name.endsWith(".log"));
    assert(after.length < before / 2, `${after.length} of ${before}`);

    await store.compact(40, 3);
    await store.close();
    const reopened = await reopenedStore(path);
    assertEquals([reopened.baseIndex, reopened.baseTerm], [50, 3]);
    assertEquals(reopened.hardState, { ...HARD_STATE, commit: 50 });
    assertEquals(reopened.entries.map(({ index }) => index % 50), [1, 2, 3, 4, 5, 6, 7, 8, 9, 10]);
  }));

Deno.test("reset() drops the log and continues after the snapshot", () =>
  withTempDirectory(async (path) => {
    const store = createFileLogStore(path, SMALL_SEGMENTS);
    await store.open(TEST_IDENTITY);

    await store.append({ hardState: HARD_STATE, entries: storeEntries(1, 90, 2) });
    await writeSnapshot(store, 500, 3);
    await store.reset(500, 3);
    await store.append({ hardState: null, entries: storeEntries(501, 502, 3) });
    await store.close();
    const reopened = await reopenedStore(path);

    assertEquals([reopened.baseIndex, reopened.baseTerm], [500, 3]);
    assertEquals(reopened.entries.map(({ index }) => index), [501, 502]);
    assertEquals(reopened.hardState, { ...HARD_STATE, commit: 500 });
  }));

Deno.test("open() finishes the installation of a snapshot that the log does not reach", () =>
  withTempDirectory(async (path) => {
    const store = createFileLogStore(path, SMALL_SEGMENTS);
    await store.open(TEST_IDENTITY);

    await store.append({ hardState: HARD_STATE, entries: storeEntries(1, 9, 2) });
    await writeSnapshot(store, 12, 3);
    await store.close();
    const reopened = await reopenedStore(path);

    assertEquals([reopened.baseIndex, reopened.entries.length], [12, 0]);
    assertSame(await reopenedStore(path), reopened);
  }));

Deno.test("open() drops a log that conflicts with the snapshot, and keeps one that agrees", () =>
  withTempDirectory(async (path) => {
    for (const term of [2, 3]) {
      const store = createFileLogStore(`${path}/${term}`, SMALL_SEGMENTS);
      await store.open(TEST_IDENTITY);

      await store.append({ hardState: HARD_STATE, entries: storeEntries(1, 9, 2) });
      await writeSnapshot(store, 7, term);
      await store.close();
      const reopened = await reopenedStore(`${path}/${term}`);
      const expected = term === 2 ? [0, 9] : [7, 0];

      assertEquals([reopened.baseIndex, reopened.entries.length], expected);
    }
  }));

Deno.test("open() names the missing snapshot that the log begins after", () =>
  withTempDirectory(async (path) => {
    const store = createFileLogStore(path, SMALL_SEGMENTS);
    await store.open(TEST_IDENTITY);

    await store.append({ hardState: HARD_STATE, entries: storeEntries(1, 9, 2) });
    await writeSnapshot(store, 7, 2);
    await store.compact(6, 2);
    await store.close();
    await Deno.remove(`${path}/${snapshotName(7, 2)}`);
    const error = await assertRejects(() => reopenedStore(path), CorruptLogError);

    assertEquals(error.file, `${path}/${snapshotName(6, 2)}`);
    assert(error.message.includes("no snapshot"), error.message);
  }));

Deno.test("append() takes entries larger than a segment", () =>
  withTempDirectory(async (path) => {
    const store = createFileLogStore(path, SMALL_SEGMENTS);
    const first = await store.open(TEST_IDENTITY);
    const written = [storeEntry(1, 1), storeEntry(2, 1, 3_000_000), storeEntry(3, 1), storeEntry(4, 1)];

    for (const entry of written) {
      await store.append({ hardState: null, entries: [entry] });
    }
    await store.close();

    assertSame(await reopenedStore(path), { ...first, entries: written });
  }));

Deno.test("append() rejects an oversized entry, and the store remains usable", () =>
  withTempDirectory(async (path) => {
    const store = createFileLogStore(path, SMALL_SEGMENTS);
    await store.open(TEST_IDENTITY);

    const data = new Uint8Array(64 * 1024 * 1024 + 1);
    const large = { ...storeEntry(1, 1), data };
    const appending = store.append({ hardState: null, entries: [large] });
    await assertRejects(() => appending, RangeError);

    await store.append({ hardState: null, entries: [storeEntry(1, 1)] });
    await store.close();
    assertEquals((await reopenedStore(path)).entries.length, 1);
  }));

Deno.test("the store rejects a gap, a commit beyond the log, a lower term, a second vote and an uncovered compaction", () =>
  withTempDirectory(async (path) => {
    const store = createFileLogStore(path, SMALL_SEGMENTS);
    await store.open(TEST_IDENTITY);

    const gap = store.append({ hardState: null, entries: [storeEntry(2, 1)] });
    await assertRejects(() => gap, InvariantError);

    const commit = store.append({ hardState: { ...HARD_STATE, commit: 1 }, entries: [] });
    await assertRejects(() => commit, InvariantError);

    await store.append({ hardState: HARD_STATE, entries: [] });
    for (const other of [{ term: 2 }, { votedFor: 1 }]) {
      const hardState = { ...HARD_STATE, ...other };
      const again = store.append({ hardState, entries: [] });
      await assertRejects(() => again, InvariantError);
    }
    await assertRejects(() => store.compact(1, 1), InvariantError);
    await store.close();
  }));

Deno.test("createFileLogStore() refuses segments too small to use", () => {
  assertThrows(() => createFileLogStore("x", { segmentBytes: 100 }), RangeError);
});

for (const write of ["append", "append to the next segment", "compact", "reset"] as const) {
  Deno.test(`close() lets a write in flight finish: ${write}`, async () => {
    for (let turns = 0; turns < 16; turns++) {
      await withTempDirectory(async (path) => {
        const store = createFileLogStore(path, SMALL_SEGMENTS);
        await store.open(TEST_IDENTITY);

        await store.append({ hardState: HARD_STATE, entries: storeEntries(1, 5, 3, 100) });
        await writeSnapshot(store, 3, 3);
        const entries = [storeEntry(6, 3, write === "append" ? 150 : SMALL_SEGMENTS.segmentBytes)];
        const isAppend = write !== "compact" && write !== "reset";

        const writing = isAppend ? store.append({ hardState: null, entries }) : store[write](3, 3);
        for (let turn = 0; turn < turns; turn++) await Promise.resolve();
        await Promise.all([writing, store.close()]);

        const indexes = (await reopenedStore(path)).entries.map(({ index }) => index);
        assertEquals(indexes, isAppend ? [1, 2, 3, 4, 5, 6] : write === "compact" ? [4, 5] : []);
      });
    }
  });
}
