// Tests reading and auditing archived WAL from which objects are missing. Ranges such as "0-3 4-8" are the readable
// segments.

import { assertEquals, assertRejects } from "@std/assert";
import { present } from "../../../base/mod.ts";
import { addSampleBackup, sampleArchive, sampleBackup } from "../../../tests/kits/pg/archive/archive_kit.ts";
import { createMemoryStore } from "../../../tests/kits/pg/archive/memory_store.ts";
import { wordingOf } from "../../../tests/wording/mod.ts";
import { auditArchive } from "./audit.ts";
import { listKeys } from "./layout.ts";
import { ArchiveDamage } from "./object_store.ts";
import type { ObjectStore } from "./object_store.ts";
import type { WalArchive } from "./types.ts";
import { archivedWalOf, listWalExcerpt, openArchivedWal } from "./wal.ts";
import { listWalFolders, WAL_INDEX } from "./wal_index.ts";
import { type ReadWalRange, WalWriter } from "./wal_writer.ts";

const assertWording = wordingOf(import.meta.url);

const SEGMENT = 4096;
const EMPTY = sampleArchive({ position: { timeline: 0, folder: "", lsn: 0, atMs: 0 } });
const readWal: ReadWalRange = ({ startLsn, endLsn }) => Promise.resolve(new Uint8Array(endLsn - startLsn).fill(1));
const readNothing: ReadWalRange = () => Promise.resolve(null);

/** Uploads segments in rounds of four, with two rounds in a folder, and then removes the `absent` ones. */
async function archiveWith(
  segments: number,
  absent: number[] = [],
): Promise<{ store: ObjectStore; archive: WalArchive }> {
  const [store, writer, lsn] = [createMemoryStore(), new WalWriter(EMPTY, 8), segments * SEGMENT];
  while (writer.positionIn(EMPTY).lsn < lsn) await writer.upload(store, EMPTY, { lsn, atMs: 1 }, readWal);
  await addSampleBackup(store, EMPTY, sampleBackup(0));
  const keys = await listKeys(store, ...(await listWalFolders(store)).map(({ name }) => `wal/${name}`));
  for (const segment of absent) await store.remove(present(keys[segment], "a segment"));
  return { store, archive: { ...EMPTY, position: writer.positionIn(EMPTY) } };
}

async function segmentRanges(store: ObjectStore): Promise<string> {
  const { stretches } = await openArchivedWal(store, EMPTY.history, SEGMENT);
  return stretches.map(({ startLsn, endLsn }) => `${startLsn / SEGMENT}-${endLsn / SEGMENT}`).join(" ");
}

Deno.test("an unfinished upload ends the archive, while a lost segment leaves a hole", async () => {
  const cases: [string, segments: number, absent: number[], string][] = [
    ["complete", 8, [], "0-8"],
    ["first of the last round", 8, [4], "0-4"],
    ["within the last round", 8, [6], "0-6"],
    ["first of a new folder", 12, [8], "0-8"],
    ["before the last round", 8, [3], "0-3 4-8"],
    ["before a partial segment", 6.5, [5], "0-5 6-6.5"],
    ["both", 8, [1, 5], "0-1 2-5"],
  ];

  for (const [name, segments, absent, expected] of cases) {
    assertEquals(await segmentRanges((await archiveWith(segments, absent)).store), expected, name);
  }
});

Deno.test("the loss of any one index entry hides no WAL, and an audit restores both copies", async () => {
  for (const key of await listKeys((await archiveWith(20)).store, WAL_INDEX)) {
    const { store, archive } = await archiveWith(20);
    await store.remove(key);

    assertEquals(await segmentRanges(store), "0-20", key);
    assertEquals((await auditArchive(store, archive, readNothing, "quick")).missing, [], key);
    assertEquals((await store.list(WAL_INDEX)).filter((name) => name.includes(".")).length, 6, key);
  }
});

Deno.test("an audit reports a folder without index entries, or restores them for the current folder", async () => {
  const cases: [folderIndex: number, before: string, after: string, defects: number][] = [
    [1, "0-8 16-20", "0-8 16-20", 1],
    [2, "0-16", "0-20", 0],
  ];

  for (
    const [folderIndex, before, after, defects] of cases
  ) {
    const { store, archive } = await archiveWith(20);
    for (const key of present((await listWalFolders(store))[folderIndex], "a folder").entries) await store.remove(key);

    assertEquals(await segmentRanges(store), before);

    const { missing } = await auditArchive(store, archive, readNothing, "quick");
    assertEquals([await segmentRanges(store), missing.length], [after, defects]);
  }
});

Deno.test("a lost object in a summarised folder fails the read, and a full audit finds it", async (t) => {
  const { store, archive } = await archiveWith(20, [3]);
  const read = async () => await (await openArchivedWal(store, EMPTY.history, SEGMENT)).readSegment(3, 4 * SEGMENT);

  await assertWording(t, (await assertRejects(read, ArchiveDamage)).message);
  assertEquals((await auditArchive(store, archive, readNothing, "quick")).missing, []);

  const { missing } = await auditArchive(store, archive, readNothing, "full");
  await assertWording(t, missing.map(({ why }) => why));

  const known = { ...archive, missing };
  assertEquals((await auditArchive(store, known, readNothing, "quick")).missing, missing);
  assertEquals((await auditArchive(store, known, readWal, "quick")).missing, []);
  assertEquals(await read(), new Uint8Array(SEGMENT).fill(1));
});

Deno.test("the end time of an object that was listed but cannot be read is not accepted", async () => {
  const { store } = await archiveWith(4);
  const { stretches, authenticateEndTime } = await openArchivedWal(store, EMPTY.history, SEGMENT);
  const stretch = present(stretches[0], "a stretch");
  await authenticateEndTime(stretch);

  const [folder] = await listWalFolders(store);
  const keys = await listKeys(store, `wal/${folder?.name}`);
  await store.remove(present(keys.at(-1), "the last segment"));

  await assertRejects(() => authenticateEndTime(stretch), ArchiveDamage);
});

Deno.test("an excerpt has the WAL from its start to its end or a gap, in whole objects and folders", async () => {
  const cases: [string, absent: number[], start: number, end: number, string][] = [
    ["within the open folder", [], 17, 19, "17-19"],
    ["within a full folder", [], 9, 10, "8-16"],
    ["up to lost WAL", [18], 17, 23, "17-18"],
    ["at lost WAL", [18], 18, 23, ""],
    ["after an unfinished upload", [20], 21, 23, ""],
    ["beyond the archive", [], 23, 30, ""],
  ];

  for (const [name, absent, start, end, expected] of cases) {
    const { store } = await archiveWith(23, absent);
    const span = { startLsn: start * SEGMENT, endLsn: end * SEGMENT };
    const { ranges, histories } = await listWalExcerpt(store, EMPTY.history, span);
    const { stretches } = archivedWalOf(store, { ranges, histories: new Map(histories) }, EMPTY.history, SEGMENT);
    const actual = stretches.map(({ startLsn, endLsn }) => `${startLsn / SEGMENT}-${endLsn / SEGMENT}`).join(" ");

    assertEquals(actual, expected, name);
  }
});
