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

Deno.test("a store has what was appended when it is opened again", () =>
  withTempDirectory(async (path) => {
    const store = createFileLogStore(`${path}/a/b`, SMALL_SEGMENTS);
    const first = await store.open(TEST_IDENTITY);
    assertEquals(first.entries, []);
    assertEquals(first.snapshot, null);
    const list = storeEntries(1, 200, 3, 500);
    for (let at = 0; at < list.length; at += 7) {
      const batch = list.slice(at, at + 7);
      await store.append({ hardState: HARD_STATE, entries: batch });
    }
    await store.close();
    const wanted = { ...first, hardState: HARD_STATE, entries: list };
    assertSame(await reopenedStore(`${path}/a/b`), wanted);
    assertSame(await reopenedStore(`${path}/a/b`), wanted);
  }));

Deno.test("open() keeps the incarnation that the store was made with", () =>
  withTempDirectory(async (path) => {
    await reopenedStore(path);
    const store = createFileLogStore(path, SMALL_SEGMENTS);
    const found = await store.open({ ...TEST_IDENTITY, incarnation: 5 });
    await store.close();
    assertEquals(found.identity, TEST_IDENTITY);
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
    // Killed, it cannot say that it lets go.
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

Deno.test("open() refuses snapshots whose log is gone", () =>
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

Deno.test("open() cuts a torn tail with a warning that names file and byte", () =>
  withTempDirectory(async (path) => {
    const store = createFileLogStore(path, SMALL_SEGMENTS);
    await store.open(TEST_IDENTITY);
    await store.append({ hardState: null, entries: storeEntries(1, 2, 1) });
    await store.close();
    const file = `${path}/${logSegmentName(1)}`;
    const bytes = await Deno.readFile(file);
    const end = bytes.findLastIndex((byte) => byte !== 0) + 1;
    bytes.set([0xa7, 1, 0, 0, 77], end);
    await Deno.writeFile(file, bytes);
    const warnings: string[] = [];
    const warn = (message: string): number => warnings.push(message);
    const found = await reopenedStore(path, { ...SMALL_SEGMENTS, warn });
    assertEquals(found.entries.length, 2);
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
    const list = storeEntries(1, 60, 3, 3000);
    for (const each of list) {
      await store.append({ hardState: HARD_STATE, entries: [each] });
    }
    const before = (await listNames(path)).length;
    await writeSnapshot(store, 50, 3);
    await store.compact(50, 3);
    const after = (await listNames(path)).filter((name) => name.endsWith(".log"));
    assert(after.length < before / 2, `${after.length} of ${before}`);
    await store.compact(40, 3);
    await store.close();
    const found = await reopenedStore(path);
    assertEquals([found.baseIndex, found.baseTerm], [50, 3]);
    assertEquals(found.hardState, { ...HARD_STATE, commit: 50 });
    assertEquals(found.entries.map(({ index }) => index % 50), [1, 2, 3, 4, 5, 6, 7, 8, 9, 10]);
  }));

Deno.test("reset() drops the log and goes on after the snapshot", () =>
  withTempDirectory(async (path) => {
    const store = createFileLogStore(path, SMALL_SEGMENTS);
    await store.open(TEST_IDENTITY);
    await store.append({ hardState: HARD_STATE, entries: storeEntries(1, 90, 2) });
    await writeSnapshot(store, 500, 3);
    await store.reset(500, 3);
    await store.append({ hardState: null, entries: storeEntries(501, 502, 3) });
    await store.close();
    const found = await reopenedStore(path);
    assertEquals([found.baseIndex, found.baseTerm], [500, 3]);
    assertEquals(found.entries.map(({ index }) => index), [501, 502]);
    assertEquals(found.hardState, { ...HARD_STATE, commit: 500 });
  }));

Deno.test("open() finishes the installation of a snapshot that the log does not reach", () =>
  withTempDirectory(async (path) => {
    const store = createFileLogStore(path, SMALL_SEGMENTS);
    await store.open(TEST_IDENTITY);
    await store.append({ hardState: HARD_STATE, entries: storeEntries(1, 9, 2) });
    await writeSnapshot(store, 12, 3);
    await store.close();
    const found = await reopenedStore(path);
    assertEquals([found.baseIndex, found.entries.length], [12, 0]);
    assertSame(await reopenedStore(path), found);
  }));

Deno.test("open() drops a log that conflicts with the snapshot, and keeps one that agrees", () =>
  withTempDirectory(async (path) => {
    for (const term of [2, 3]) {
      const store = createFileLogStore(`${path}/${term}`, SMALL_SEGMENTS);
      await store.open(TEST_IDENTITY);
      await store.append({ hardState: HARD_STATE, entries: storeEntries(1, 9, 2) });
      await writeSnapshot(store, 7, term);
      await store.close();
      const found = await reopenedStore(`${path}/${term}`);
      const wanted = term === 2 ? [0, 9] : [7, 0];
      assertEquals([found.baseIndex, found.entries.length], wanted);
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
    const list = [storeEntry(1, 1), storeEntry(2, 1, 3_000_000), storeEntry(3, 1), storeEntry(4, 1)];
    for (const each of list) {
      await store.append({ hardState: null, entries: [each] });
    }
    await store.close();
    assertSame(await reopenedStore(path), { ...first, entries: list });
  }));

Deno.test("append() refuses an entry over the limit, and the store goes on", () =>
  withTempDirectory(async (path) => {
    const store = createFileLogStore(path, SMALL_SEGMENTS);
    await store.open(TEST_IDENTITY);
    const data = new Uint8Array(64 * 1024 * 1024 + 1);
    const large = { ...storeEntry(1, 1), data };
    const work = store.append({ hardState: null, entries: [large] });
    await assertRejects(() => work, RangeError);
    await store.append({ hardState: null, entries: [storeEntry(1, 1)] });
    await store.close();
    assertEquals((await reopenedStore(path)).entries.length, 1);
  }));

Deno.test("append() refuses what does not fit the log", () =>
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
