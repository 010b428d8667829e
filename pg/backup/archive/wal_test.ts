// Tests reading and auditing archived WAL from which objects are missing.
//
// Each segment is one object. They are uploaded in parallel rounds of four, and stored in folders of eight. An index
// has two entries for each folder, and a summary for each full one, which spares readers from listing it. An audit
// looks for missing objects, and uploads them again if a node still has the WAL.
//
// "0-3 4-8" means that all WAL from the start of segment 0 to that of segment 8 is readable, except segment 3.
//
// `assertWording()` compares a whole text with its snapshot.

import { assertEquals, assertRejects, assertStringIncludes } from "@std/assert";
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
const SEGMENTS_PER_FOLDER = 8;
const readWal: ReadWalRange = ({ startLsn, endLsn }) => Promise.resolve(new Uint8Array(endLsn - startLsn).fill(1));
/** Stands for nodes that have already removed the WAL. */
const readNothing: ReadWalRange = () => Promise.resolve(null);

/** Uploads that many segments, and then removes the `absent` ones. */
async function archiveWith(
  { segments, absent = [] }: { segments: number; absent?: number[] },
): Promise<{ store: ObjectStore; archive: WalArchive }> {
  const store = createMemoryStore();
  const writer = new WalWriter(EMPTY, SEGMENTS_PER_FOLDER);
  const lsn = segments * SEGMENT;
  while (writer.positionIn(EMPTY).lsn < lsn) await writer.upload(store, EMPTY, { lsn, atMs: 1 }, readWal);
  await addSampleBackup(store, EMPTY, sampleBackup(0));
  const keys = await listKeys(store, ...(await listWalFolders(store)).map(({ name }) => `wal/${name}`));
  for (const segment of absent) await store.remove(present(keys[segment], "a segment"));
  return { store, archive: { ...EMPTY, position: writer.positionIn(EMPTY) } };
}

function formatRanges(stretches: readonly { startLsn: number; endLsn: number }[]): string {
  return stretches.map(({ startLsn, endLsn }) => `${startLsn / SEGMENT}-${endLsn / SEGMENT}`).join(" ");
}

async function readableRanges(store: ObjectStore): Promise<string> {
  const { stretches } = await openArchivedWal(store, EMPTY.history, SEGMENT);
  return formatRanges(stretches);
}

async function readSegment(store: ObjectStore, segment: number): Promise<unknown> {
  const wal = await openArchivedWal(store, EMPTY.history, SEGMENT);
  return await wal.readSegment(segment, (segment + 1) * SEGMENT);
}

async function removeIndexEntries(store: ObjectStore, { folder }: { folder: number }): Promise<void> {
  const { entries } = present((await listWalFolders(store))[folder], "a folder");
  for (const key of entries) await store.remove(key);
}

// A segment that is absent from the last round may still be on its way, so the archive ends there. Of 8 segments, the
// last round has those from 4 to 7.
const ABSENT_SEGMENTS = [
  { name: "a complete archive is readable to its end", segments: 8, absent: [], readable: "0-8" },
  { name: "an absent first segment of the last round ends the archive", segments: 8, absent: [4], readable: "0-4" },
  { name: "an absent segment within the last round ends the archive", segments: 8, absent: [6], readable: "0-6" },
  { name: "an absent first segment of a new folder ends the archive", segments: 12, absent: [8], readable: "0-8" },
  { name: "an absent segment before the last round leaves a hole", segments: 8, absent: [3], readable: "0-3 4-8" },
  { name: "an absent segment before a partial one leaves a hole", segments: 6.5, absent: [5], readable: "0-5 6-6.5" },
  { name: "an archive can have both a hole and an unfinished round", segments: 8, absent: [1, 5], readable: "0-1 2-5" },
];

for (const { name, segments, absent, readable } of ABSENT_SEGMENTS) {
  Deno.test(name, async () => {
    const { store } = await archiveWith({ segments, absent });

    assertEquals(await readableRanges(store), readable);
  });
}

Deno.test("what an abandoned timeline had archived after the fork does not turn an unfinished upload into a hole", () => {
  const oldHistory = [{ timeline: 1, beginLsn: 0 }];
  const newHistory = [...oldHistory, { timeline: 2, beginLsn: 0.25 * SEGMENT }];
  const object = { kind: "object", key: "", atMs: 1 } as const;
  const ranges = [
    // The old primary's upload began when the archive was complete up to the middle of segment 0.
    { ...object, timeline: 1, startLsn: 0, endLsn: SEGMENT, durableLsn: 0.5 * SEGMENT },
    // The new primary uploads segments 0 and 1 in parallel, and only the second has arrived.
    { ...object, timeline: 2, startLsn: SEGMENT, endLsn: 2 * SEGMENT, durableLsn: 0.25 * SEGMENT },
  ];
  const histories = new Map([[1, oldHistory], [2, newHistory]]);

  const { stretches } = archivedWalOf(createMemoryStore(), { ranges, histories }, newHistory, SEGMENT);

  assertEquals(formatRanges(stretches), "0-0.25");
});

/** Two full folders, and the current one. */
const THREE_FOLDERS = { segments: 20 };
const INDEX_KEYS = await listKeys((await archiveWith(THREE_FOLDERS)).store, WAL_INDEX);

Deno.test("the loss of any one index entry hides no WAL", async () => {
  for (const key of INDEX_KEYS) {
    const { store } = await archiveWith(THREE_FOLDERS);

    await store.remove(key);

    assertEquals(await readableRanges(store), "0-20", key);
  }
});

Deno.test("an audit restores a lost index entry", async () => {
  for (const key of INDEX_KEYS) {
    const { store, archive } = await archiveWith(THREE_FOLDERS);
    await store.remove(key);

    const { missing } = await auditArchive(store, archive, readNothing, "quick");

    assertEquals(missing, [], key);
    // The entries are named FOLDER.a and FOLDER.b. A summary's name has no dot.
    const entries = (await store.list(WAL_INDEX)).filter((name) => name.includes("."));
    assertEquals(entries.length, 3 * 2, `two entries for each of three folders, after the loss of ${key}`);
  }
});

Deno.test("an audit reports a full folder that has lost all its index entries", async () => {
  const { store, archive } = await archiveWith(THREE_FOLDERS);
  await removeIndexEntries(store, { folder: 1 });
  assertEquals(await readableRanges(store), "0-8 16-20");

  const { missing } = await auditArchive(store, archive, readNothing, "quick");

  assertEquals(missing.length, 1);
  assertEquals(await readableRanges(store), "0-8 16-20");
});

Deno.test("an audit restores all index entries of the current folder", async () => {
  const { store, archive } = await archiveWith(THREE_FOLDERS);
  await removeIndexEntries(store, { folder: 2 });
  assertEquals(await readableRanges(store), "0-16");

  const { missing } = await auditArchive(store, archive, readNothing, "quick");

  assertEquals(missing, []);
  assertEquals(await readableRanges(store), "0-20");
});

const LOST_SEGMENT = 3;
const LOSS_IN_FULL_FOLDER = { ...THREE_FOLDERS, absent: [LOST_SEGMENT] };

Deno.test("reading a segment that a full folder has lost fails", async (t) => {
  const { store } = await archiveWith(LOSS_IN_FULL_FOLDER);

  const error = await assertRejects(() => readSegment(store, LOST_SEGMENT), ArchiveDamage);

  // Segment 3 begins at LSN 0/3000.
  assertStringIncludes(error.message, "missing WAL after 0/3000");
  await assertWording(t, error.message);
});

Deno.test("only a full audit finds a segment that a full folder has lost", async (t) => {
  const { store, archive } = await archiveWith(LOSS_IN_FULL_FOLDER);

  const quick = await auditArchive(store, archive, readNothing, "quick");
  const full = await auditArchive(store, archive, readNothing, "full");

  assertEquals(quick.missing, []);
  const reasons = full.missing.map(({ why }) => why);
  assertEquals(reasons, ["The WAL from 0/3000 to 0/4000 is missing"]);
  await assertWording(t, reasons);
});

Deno.test("a quick audit keeps reporting a known loss until it can upload the segment again", async () => {
  const { store, archive } = await archiveWith(LOSS_IN_FULL_FOLDER);
  const { missing } = await auditArchive(store, archive, readNothing, "full");

  const withoutWal = await auditArchive(store, { ...archive, missing }, readNothing, "quick");
  const withWal = await auditArchive(store, { ...archive, missing }, readWal, "quick");

  assertEquals(withoutWal.missing, missing);
  assertEquals(withWal.missing, []);
  assertEquals(await readSegment(store, LOST_SEGMENT), new Uint8Array(SEGMENT).fill(1));
});

Deno.test("the end time of an object that was listed but cannot be read is not accepted", async () => {
  const { store } = await archiveWith({ segments: 4 });
  const { stretches, authenticateEndTime } = await openArchivedWal(store, EMPTY.history, SEGMENT);
  const stretch = present(stretches[0], "a stretch");
  // A stretch is a range of WAL without holes. Its end time is confirmed by reading its last object, which works here.
  await authenticateEndTime(stretch);

  const [folder] = await listWalFolders(store);
  const keys = await listKeys(store, `wal/${folder?.name}`);
  await store.remove(present(keys.at(-1), "the last segment"));

  await assertRejects(() => authenticateEndTime(stretch), ArchiveDamage);
});

// An excerpt lists the objects that hold the WAL between two segments. The archive has 23 segments: 0 to 15 are in
// full folders, which are listed as a whole, and the last round begins with segment 20.
const EXCERPTS = [
  { name: "has just the wanted segments of the current folder", absent: [], start: 17, end: 19, expected: "17-19" },
  { name: "has all of a full folder", absent: [], start: 9, end: 10, expected: "8-16" },
  { name: "ends at a lost segment", absent: [18], start: 17, end: 23, expected: "17-18" },
  { name: "is empty if its first segment is lost", absent: [18], start: 18, end: 23, expected: "" },
  { name: "is empty after an unfinished upload", absent: [20], start: 21, end: 23, expected: "" },
  { name: "is empty beyond the end of the archive", absent: [], start: 23, end: 30, expected: "" },
];

for (const { name, absent, start, end, expected } of EXCERPTS) {
  Deno.test(`an excerpt ${name}`, async () => {
    const { store } = await archiveWith({ segments: 23, absent });
    const span = { startLsn: start * SEGMENT, endLsn: end * SEGMENT };

    const { ranges, histories } = await listWalExcerpt(store, EMPTY.history, span);

    const { stretches } = archivedWalOf(store, { ranges, histories: new Map(histories) }, EMPTY.history, SEGMENT);
    assertEquals(formatRanges(stretches), expected);
  });
}
