// Tests the verification of page checksums while a backup reads the files of a running server.
//
// `assertWording()` compares a whole text with its snapshot.

import { assertEquals, assertStringIncludes } from "@std/assert";
import { dirname, join } from "node:path";
import { withTempDirectory } from "../../../tests/kits/base/directory.ts";
import { wordingOf } from "../../../tests/wording/mod.ts";
import { DATA_PAGE_BYTES, findBadPage, pageChecksum } from "./pages.ts";

const assertWording = wordingOf(import.meta.url);

/** Where the backup began. WAL replay will replace every page that has changed since. */
const START_LSN = 1000;
const PATH = "base/5/16384.1";
/** The first block of a relation's second 1 GB segment, which `PATH` is. */
const FIRST_BLOCK = 131_072;

/** A data page with this LSN, arbitrary content and a valid checksum. */
function pageAt(lsn: number): Uint8Array {
  const page = new Uint8Array(DATA_PAGE_BYTES).fill(7);
  const view = new DataView(page.buffer);
  // The two halves of pd_lsn, and pd_checksum.
  view.setUint32(0, Math.floor(lsn / 2 ** 32), true);
  view.setUint32(4, lsn % 2 ** 32, true);
  view.setUint16(8, pageChecksum(page, FIRST_BLOCK), true);
  return page;
}

/** Changes an arbitrary byte after the header, so that the checksum no longer matches. */
function withWrongByte(page: Uint8Array): Uint8Array {
  return page.with(5000, 0);
}

const GOOD_PAGE = pageAt(START_LSN - 1);
const TORN_PAGE = withWrongByte(GOOD_PAGE);

/** Checks a page that the backup has `read`. A second read of its file would return `onDisk`. */
function checkPage({ read, onDisk }: { read: Uint8Array; onDisk: Uint8Array }): ReturnType<typeof findBadPage> {
  return withTempDirectory(async (dataDir) => {
    await Deno.mkdir(dirname(join(dataDir, PATH)), { recursive: true });
    await Deno.writeFile(join(dataDir, PATH), onDisk);
    return await findBadPage(dataDir, { path: PATH, offset: 0, data: read.slice() }, START_LSN);
  });
}

Deno.test("findBadPage() accepts a page with a valid checksum without rereading it", async () => {
  assertEquals(await checkPage({ read: GOOD_PAGE, onDisk: TORN_PAGE }), null);
});

Deno.test("findBadPage() accepts a new page, which is all zeros", async () => {
  assertEquals(await checkPage({ read: new Uint8Array(DATA_PAGE_BYTES), onDisk: TORN_PAGE }), null);
});

Deno.test("findBadPage() accepts a torn page that is intact when reread", async () => {
  assertEquals(await checkPage({ read: TORN_PAGE, onDisk: GOOD_PAGE }), null);
});

Deno.test("findBadPage() accepts a torn page that WAL replay will replace", async () => {
  assertEquals(await checkPage({ read: withWrongByte(pageAt(START_LSN)), onDisk: TORN_PAGE }), null);
});

Deno.test("findBadPage() accepts a torn page whose file has been truncated meanwhile", async () => {
  assertEquals(await checkPage({ read: TORN_PAGE, onDisk: new Uint8Array() }), null);
});

Deno.test("findBadPage() reports garbage, although its LSN appears to be after the backup's start", async (t) => {
  // Its LSN is 55555555/55555555, further ahead than any server could get during one backup.
  const garbage = new Uint8Array(DATA_PAGE_BYTES).fill(0x55);

  const problem = await checkPage({ read: garbage, onDisk: garbage });

  assertStringIncludes(problem ?? "", `Block ${FIRST_BLOCK} of ${PATH} has an invalid checksum`);
  await assertWording(t, problem);
});
