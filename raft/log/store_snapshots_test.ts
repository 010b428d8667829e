// Snapshots in the file store. `writeSnapshot(store, index, term, bytes)` commits one, and `reopenedStore()` opens a
// directory, closes it again and returns what it recovered.

import { assert, assertEquals, assertRejects } from "@std/assert";
import { crc32 } from "node:zlib";
import { listNames } from "../../base/mod.ts";
import { withTempDirectory } from "../../tests/kits/base/directory.ts";
import { flipBitAt, reopenedStore, SMALL_SEGMENTS } from "../../tests/kits/raft/file/directory_kit.ts";
import {
  content,
  snapshotOf,
  storeEntries,
  TEST_IDENTITY,
  writeSnapshot,
} from "../../tests/kits/raft/file/store_kit.ts";
import { denoFileSystem } from "./file_system.ts";
import { CorruptLogError, NewerFormatError, SnapshotGoneError } from "./errors.ts";
import { FORMAT_VERSION } from "./format.ts";
import { snapshotName } from "./snapshot_file.ts";
import { createFileLogStore } from "./store.ts";

const HARD_STATE = { term: 3, votedFor: 2, commit: 0 };

Deno.test("readSnapshot() returns the written content in chunks of any size", () =>
  withTempDirectory(async (path) => {
    const store = createFileLogStore(path, SMALL_SEGMENTS);
    await store.open(TEST_IDENTITY);

    const size = 200_001;
    const writer = await store.beginSnapshot(snapshotOf(3, 1));
    const data = content(3, 1, size);
    for (const [from, to] of [[0, 1], [1, 65_536], [65_536, 190_000]]) {
      await writer.write(data.subarray(from, to));
    }
    await writer.write(data.subarray(190_000));
    const meta = await writer.commit();
    assertEquals(meta, { ...snapshotOf(3, 1), sizeBytes: size });

    for (const step of [7_777, 65_536, 131_072, 300_000]) {
      const read = new Uint8Array(size);
      let offset = 0;
      while (offset < size) {
        const chunk = await store.readSnapshot(3, offset, step);
        assertEquals(chunk.length, Math.min(step, size - offset));
        read.set(chunk, offset);
        offset += chunk.length;
      }
      assertEquals(read, data);
    }
    assertEquals((await store.readSnapshot(3, size, 10)).length, 0);

    await store.close();
    assertEquals((await reopenedStore(path)).snapshot, meta);
  }));

Deno.test("the newest two snapshots are kept, and an aborted one is not", () =>
  withTempDirectory(async (path) => {
    const store = createFileLogStore(path, SMALL_SEGMENTS);
    await store.open(TEST_IDENTITY);

    for (const index of [1, 2, 3]) await writeSnapshot(store, index, 1);
    const writer = await store.beginSnapshot(snapshotOf(4, 1));
    await writer.write(content(4, 1));
    await writer.abort();
    const kept = (await listNames(path)).filter((name) => !name.endsWith(".log"));

    assertEquals(kept, [snapshotName(2, 1), snapshotName(3, 1), "lock"]);
    await assertRejects(() => store.readSnapshot(1, 0, 1), SnapshotGoneError);
    assertEquals((await store.readSnapshot(2, 0, 9)).length, 9);
    await store.close();
  }));

Deno.test("open() removes what an interrupted snapshot left", () =>
  withTempDirectory(async (path) => {
    const store = createFileLogStore(path, SMALL_SEGMENTS);
    await store.open(TEST_IDENTITY);

    await store.close();
    await Deno.writeFile(`${path}/3.tmp`, content(1, 1));

    assertEquals((await reopenedStore(path)).snapshot, null);
    assert(!(await listNames(path)).includes("3.tmp"));
  }));

Deno.test("open() warns and falls back to the older snapshot if the newest is damaged and the log covers it", () =>
  withTempDirectory(async (path) => {
    const store = createFileLogStore(path, SMALL_SEGMENTS);
    await store.open(TEST_IDENTITY);

    await store.append({ hardState: HARD_STATE, entries: storeEntries(1, 9, 2) });
    await writeSnapshot(store, 4, 2);
    await writeSnapshot(store, 7, 2);
    await store.compact(3, 2);
    await store.close();
    const newest = `${path}/${snapshotName(7, 2)}`;
    await flipBitAt(newest, (await Deno.stat(newest)).size >> 1);
    const warnings: string[] = [];
    const warn = (message: string): number => warnings.push(message);
    const reopened = await reopenedStore(path, { ...SMALL_SEGMENTS, warn });

    assertEquals(reopened.snapshot?.index, 4);
    assertEquals(reopened.entries.length, 6);
    assert(warnings[0]?.includes(newest), warnings[0]);
  }));

Deno.test("open() fails on a damaged snapshot if there is no fallback", () =>
  withTempDirectory(async (path) => {
    const store = createFileLogStore(path, SMALL_SEGMENTS);
    await store.open(TEST_IDENTITY);

    await store.append({ hardState: HARD_STATE, entries: storeEntries(1, 9, 2) });
    await writeSnapshot(store, 7, 2);
    await store.compact(7, 2);
    await store.close();
    const newest = `${path}/${snapshotName(7, 2)}`;
    const bytes = await Deno.readFile(newest);
    for (const size of [0, 10, 100, bytes.length - 1]) {
      await Deno.writeFile(newest, bytes.subarray(0, size));
      const error = await assertRejects(() => reopenedStore(path), CorruptLogError);
      assertEquals(error.file, newest);
    }
    await Deno.writeFile(newest, bytes);

    assertEquals((await reopenedStore(path)).snapshot?.index, 7);
  }));

Deno.test("readSnapshot() rejects a damaged chunk, and still reads the others", () =>
  withTempDirectory(async (path) => {
    const store = createFileLogStore(path, SMALL_SEGMENTS);
    await store.open(TEST_IDENTITY);

    await writeSnapshot(store, 3, 1, 200_000);
    await flipBitAt(`${path}/${snapshotName(3, 1)}`, 150_000);
    assertEquals((await store.readSnapshot(3, 0, 65_536)).length, 65_536);

    const damaged = store.readSnapshot(3, 131_072, 65_536);
    await assertRejects(() => damaged, CorruptLogError);
    await store.close();
  }));

Deno.test("snapshots are written and read while the log is appended to", () =>
  withTempDirectory(async (path) => {
    const store = createFileLogStore(path, SMALL_SEGMENTS);
    await store.open(TEST_IDENTITY);

    const write = async (index: number): Promise<void> => {
      await writeSnapshot(store, index, 1, 100_000);
      await store.readSnapshot(index, 0, 100_000);
    };
    const list = storeEntries(1, 40, 1, 2000);
    const append = async (): Promise<void> => {
      for (const entry of list) {
        await store.append({ hardState: null, entries: [entry] });
      }
    };
    await Promise.all([append(), write(6), write(7)]);
    await store.close();
    const reopened = await reopenedStore(path);

    assertEquals(reopened.snapshot?.index, 7);
    assertEquals(reopened.entries.length, 40);
  }));

Deno.test("a snapshot that is committed during the cleanup of older ones is kept", () =>
  withTempDirectory(async (path) => {
    const listingStarted = Promise.withResolvers<void>();
    const resumeListing = Promise.withResolvers<void>();
    const files = denoFileSystem(path);
    let holdNext = false;
    const list = async (): Promise<string[]> => {
      if (holdNext) {
        holdNext = false;
        listingStarted.resolve();
        await resumeListing.promise;
      }
      return await files.list();
    };
    const store = createFileLogStore(path, { ...SMALL_SEGMENTS, fileSystem: { ...files, list } });
    await store.open(TEST_IDENTITY);

    holdNext = true;
    const older = writeSnapshot(store, 6, 1);
    await listingStarted.promise;
    await writeSnapshot(store, 7, 1);
    resumeListing.resolve();
    await older;
    await store.close();

    assertEquals((await reopenedStore(path)).snapshot?.index, 7);
  }));

Deno.test("open() refuses a snapshot of a newer version", () =>
  withTempDirectory(async (path) => {
    const store = createFileLogStore(path, SMALL_SEGMENTS);
    await store.open(TEST_IDENTITY);

    await writeSnapshot(store, 3, 1);
    await store.close();
    const name = `${path}/${snapshotName(3, 1)}`;
    const bytes = await Deno.readFile(name);
    const view = new DataView(bytes.buffer);

    // Raise the header's format version, and fix its checksum.
    view.setUint32(8, FORMAT_VERSION + 1, true);
    const json = bytes.subarray(20, 20 + view.getUint32(12, true));
    view.setUint32(16, crc32(json, crc32(bytes.subarray(0, 16))), true);
    await Deno.writeFile(name, bytes);

    await assertRejects(() => reopenedStore(path), NewerFormatError);
  }));

Deno.test("close() waits for a snapshot that is being written, and leaves nothing of it", () =>
  withTempDirectory(async (path) => {
    const store = createFileLogStore(path, SMALL_SEGMENTS);
    await store.open(TEST_IDENTITY);

    await store.append({ hardState: HARD_STATE, entries: storeEntries(1, 5, 3, 10) });
    const writer = await store.beginSnapshot(snapshotOf(3, 3));
    const writing = writer.write(content(3, 3, 100_000));
    const beginning = store.beginSnapshot(snapshotOf(4, 3));

    await store.close();

    await writing;
    await beginning;
    const names = await listNames(path);
    assertEquals(names.filter((name) => /tmp|part|new|snap/.test(name)), []);
    assertEquals((await reopenedStore(path)).snapshot, null);
  }));
