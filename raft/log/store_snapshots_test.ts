// Snapshots in the Raft log's file store, on real directories.
//
// - `writeSnapshot(store, index, term, bytes)` commits a snapshot, whose data is `content(index, term, bytes)`.
// - `storeEntries(first, last, term, bytes)` builds log entries.
// - `readSnapshot(index, offset, maxBytes)` reads a chunk. The file has a checksum for every 64 KiB.
// - `reopenedStore()` opens a directory, closes it again and returns what it recovered.

import { assertEquals, assertRejects, assertStringIncludes } from "@std/assert";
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
import type { RaftLogStore, SnapshotMeta } from "../mod.ts";
import { denoFileSystem } from "./file_system.ts";
import { CorruptLogError, NewerFormatError, SnapshotGoneError } from "./errors.ts";
import { FORMAT_VERSION } from "./format.ts";
import { snapshotName } from "./snapshot_file.ts";
import { createFileLogStore } from "./store.ts";

const HARD_STATE = { term: 3, votedFor: 2, commit: 0 };
const BLOCK_BYTES = 64 * 1024;
/** Three whole blocks, and a part of a fourth. */
const SNAPSHOT_BYTES = 200_001;

/** Runs a test with an open store in a new directory. The test closes the store. */
function withOpenStore(run: (store: RaftLogStore, path: string) => Promise<void>): Promise<void> {
  return withTempDirectory(async (path) => {
    const store = createFileLogStore(path, SMALL_SEGMENTS);
    await store.open(TEST_IDENTITY);
    await run(store, path);
  });
}

/** Commits a snapshot at index 3, in writes that end before, at and after the boundary of a block. */
async function writeUnevenly(store: RaftLogStore, data: Uint8Array): Promise<SnapshotMeta> {
  const writer = await store.beginSnapshot(snapshotOf(3, 1));
  for (const [from, to] of [[0, 1], [1, BLOCK_BYTES], [BLOCK_BYTES, 190_000], [190_000, data.length]]) {
    await writer.write(data.subarray(from, to));
  }
  return await writer.commit();
}

async function namesOtherThanSegments(path: string): Promise<string[]> {
  return (await listNames(path)).filter((name) => !name.endsWith(".log"));
}

Deno.test("a committed snapshot's metadata survives a restart", () =>
  withOpenStore(async (store, path) => {
    const meta = await writeUnevenly(store, content(3, 1, SNAPSHOT_BYTES));
    await store.close();

    assertEquals(meta, { ...snapshotOf(3, 1), sizeBytes: SNAPSHOT_BYTES });
    assertEquals((await reopenedStore(path)).snapshot, meta);
  }));

Deno.test("readSnapshot() returns the written content in chunks of any size", () =>
  withOpenStore(async (store) => {
    const data = content(3, 1, SNAPSHOT_BYTES);
    const { index } = await writeUnevenly(store, data);

    // Chunks that straddle blocks, that are whole blocks, and that exceed the snapshot.
    for (const chunkBytes of [7_777, BLOCK_BYTES, 2 * BLOCK_BYTES, 300_000]) {
      for (let offset = 0; offset < data.length; offset += chunkBytes) {
        const chunk = await store.readSnapshot(index, offset, chunkBytes);

        assertEquals(chunk.toHex(), data.subarray(offset, offset + chunkBytes).toHex());
      }
    }
    await store.close();
  }));

Deno.test("readSnapshot() returns nothing at the end of the snapshot", () =>
  withOpenStore(async (store) => {
    const { index, sizeBytes } = await writeSnapshot(store, 3, 1, SNAPSHOT_BYTES);

    const chunk = await store.readSnapshot(index, sizeBytes, 10);

    assertEquals(chunk.length, 0);
    await store.close();
  }));

Deno.test("readSnapshot() rejects only the chunk that is damaged", () =>
  withOpenStore(async (store, path) => {
    const { index, term } = await writeSnapshot(store, 3, 1, 200_000);
    const inThirdBlock = 150_000;
    await flipBitAt(`${path}/${snapshotName(index, term)}`, inThirdBlock);

    const firstBlock = await store.readSnapshot(index, 0, BLOCK_BYTES);

    assertEquals(firstBlock.length, BLOCK_BYTES);
    await assertRejects(() => store.readSnapshot(index, 2 * BLOCK_BYTES, BLOCK_BYTES), CorruptLogError);
    await store.close();
  }));

Deno.test("only the newest two snapshots are kept", () =>
  withOpenStore(async (store, path) => {
    for (const index of [1, 2, 3]) await writeSnapshot(store, index, 1);

    assertEquals(await namesOtherThanSegments(path), [snapshotName(2, 1), snapshotName(3, 1), "lock"]);
    await assertRejects(() => store.readSnapshot(1, 0, 1), SnapshotGoneError);
    assertEquals((await store.readSnapshot(2, 0, 9)).length, 9);
    await store.close();
  }));

Deno.test("an aborted snapshot leaves the directory as it was", () =>
  withOpenStore(async (store, path) => {
    for (const index of [2, 3]) await writeSnapshot(store, index, 1);
    const writer = await store.beginSnapshot(snapshotOf(4, 1));
    await writer.write(content(4, 1));

    await writer.abort();

    assertEquals(await namesOtherThanSegments(path), [snapshotName(2, 1), snapshotName(3, 1), "lock"]);
    await store.close();
  }));

Deno.test("open() removes what an interrupted snapshot left", () =>
  withOpenStore(async (store, path) => {
    await store.close();
    // A snapshot is written to a .tmp file, which its commit renames.
    await Deno.writeFile(`${path}/3.tmp`, content(1, 1));

    const reopened = await reopenedStore(path);

    assertEquals(reopened.snapshot, null);
    assertEquals((await listNames(path)).includes("3.tmp"), false);
  }));

Deno.test("open() falls back to the older snapshot, with a warning, if the newest is damaged", () =>
  withOpenStore(async (store, path) => {
    await store.append({ hardState: HARD_STATE, entries: storeEntries(1, 9, 2) });
    await writeSnapshot(store, 4, 2);
    await writeSnapshot(store, 7, 2);
    // The log keeps entries 4 to 9, so it still connects to the older snapshot.
    await store.compact(3, 2);
    await store.close();
    const newest = `${path}/${snapshotName(7, 2)}`;
    await flipBitAt(newest, Math.floor((await Deno.stat(newest)).size / 2));
    const warnings: string[] = [];

    const reopened = await reopenedStore(path, { ...SMALL_SEGMENTS, warn: (message) => warnings.push(message) });

    assertEquals(reopened.snapshot?.index, 4);
    assertEquals(reopened.entries.map(({ index }) => index), [4, 5, 6, 7, 8, 9]);
    assertStringIncludes(warnings[0] ?? "", newest);
  }));

Deno.test("open() fails for as long as the only snapshot is truncated", () =>
  withOpenStore(async (store, path) => {
    await store.append({ hardState: HARD_STATE, entries: storeEntries(1, 9, 2) });
    await writeSnapshot(store, 7, 2);
    // From here on, the log cannot replace the snapshot.
    await store.compact(7, 2);
    await store.close();
    const file = `${path}/${snapshotName(7, 2)}`;
    const intact = await Deno.readFile(file);

    for (const size of [0, 10, 100, intact.length - 1]) {
      await Deno.writeFile(file, intact.subarray(0, size));
      const error = await assertRejects(() => reopenedStore(path), CorruptLogError);
      assertEquals(error.file, file);
    }

    await Deno.writeFile(file, intact);
    assertEquals((await reopenedStore(path)).snapshot?.index, 7);
  }));

/** Overwrites the format version in a snapshot file, and fixes the checksum of its header and JSON metadata. */
async function setFormatVersion(file: string, version: number): Promise<void> {
  const offsets = { version: 8, jsonLength: 12, checksum: 16, json: 20 };
  const bytes = await Deno.readFile(file);
  const view = new DataView(bytes.buffer);
  view.setUint32(offsets.version, version, true);
  const json = bytes.subarray(offsets.json, offsets.json + view.getUint32(offsets.jsonLength, true));
  view.setUint32(offsets.checksum, crc32(json, crc32(bytes.subarray(0, offsets.checksum))), true);
  await Deno.writeFile(file, bytes);
}

Deno.test("open() refuses a snapshot of a newer version", () =>
  withOpenStore(async (store, path) => {
    await writeSnapshot(store, 3, 1);
    await store.close();

    await setFormatVersion(`${path}/${snapshotName(3, 1)}`, FORMAT_VERSION + 1);

    await assertRejects(() => reopenedStore(path), NewerFormatError);
  }));

Deno.test("snapshots can be used while the log is appended to", () =>
  withOpenStore(async (store, path) => {
    const writeAndRead = async (index: number): Promise<void> => {
      const { sizeBytes } = await writeSnapshot(store, index, 1, 100_000);
      await store.readSnapshot(index, 0, sizeBytes);
    };
    const appendOneByOne = async (): Promise<void> => {
      for (const entry of storeEntries(1, 40, 1, 2000)) await store.append({ hardState: null, entries: [entry] });
    };

    await Promise.all([appendOneByOne(), writeAndRead(6), writeAndRead(7)]);
    await store.close();

    const reopened = await reopenedStore(path);
    assertEquals(reopened.snapshot?.index, 7);
    assertEquals(reopened.entries.length, 40);
  }));

/** Opens a store whose next listing of its directory waits for `resume()`. `paused` resolves when it is waiting. */
async function openWithPausedListing(
  path: string,
): Promise<{ store: RaftLogStore; paused: Promise<void>; resume: () => void }> {
  const paused = Promise.withResolvers<void>();
  const resumed = Promise.withResolvers<void>();
  const files = denoFileSystem(path);
  let pausesNext = false;
  const list = async (): Promise<string[]> => {
    if (pausesNext) {
      pausesNext = false;
      paused.resolve();
      await resumed.promise;
    }
    return await files.list();
  };
  const store = createFileLogStore(path, { ...SMALL_SEGMENTS, fileSystem: { ...files, list } });
  await store.open(TEST_IDENTITY);
  pausesNext = true;
  return { store, paused: paused.promise, resume: resumed.resolve };
}

Deno.test("a snapshot that is committed during the cleanup of older ones is kept", () =>
  withTempDirectory(async (path) => {
    const { store, paused, resume } = await openWithPausedListing(path);
    // The cleanup after a commit begins with a listing.
    const older = writeSnapshot(store, 6, 1);
    await paused;

    await writeSnapshot(store, 7, 1);
    resume();
    await older;
    await store.close();

    assertEquals((await reopenedStore(path)).snapshot?.index, 7);
  }));

Deno.test("close() leaves nothing of snapshots that are being written", () =>
  withOpenStore(async (store, path) => {
    await store.append({ hardState: HARD_STATE, entries: storeEntries(1, 5, 3, 10) });
    const writer = await store.beginSnapshot(snapshotOf(3, 3));
    // Neither call is awaited, so close() finds one snapshot in a write and another just beginning.
    const writing = writer.write(content(3, 3, 100_000));
    const beginning = store.beginSnapshot(snapshotOf(4, 3));

    await store.close();
    await writing;
    await beginning;

    assertEquals(await namesOtherThanSegments(path), ["lock"]);
    assertEquals((await reopenedStore(path)).snapshot, null);
  }));
