/**
 * `findWalEnd()` reads a server's WAL files to find where recovery would end. Its `run` is a cache key: a search
 * resumes while that is unchanged. `isShort` in its result says that the WAL ends before the data is consistent.
 *
 * `retentionBytes()` decides how much WAL replication slots may retain.
 *
 * Rules in docs/internals/rules.md:
 * - R37: a failover needs no SQL, so the end of WAL comes from the files.
 * - R38: damaged WAL must be noticed, so that a better copy of the data is not destroyed.
 * - R41: slots retain the WAL that a member needs to rejoin.
 *
 * @module
 */
import { assertEquals, assertGreater, assertGreaterOrEqual } from "@std/assert";
import { join } from "node:path";
import { present } from "../../base/mod.ts";
import { LIMIT_MS, type TestInstance, withInstances, writeRow } from "../kits/pg/instance/instance_kit.ts";
import { retentionBytes } from "../../pg/instance/config/wal_retention.ts";
import type { FoundWalEnd } from "../../pg/instance/wal/wal.ts";
import { segmentOf, walSegmentName } from "../../pg/instance/wal/file_names.ts";

const LIMIT = { timeoutMs: LIMIT_MS };
/** The kit's servers have small WAL segments. */
const SEGMENT_BYTES = 1024 * 1024;
const SECTOR_BYTES = 512;
const GB = 2 ** 30;

Deno.test("findWalEnd() after a crash", (t) =>
  withInstances(async (kit) => {
    const server = await kit.primary("a");
    await server.instance.checkpoint(LIMIT);
    // Near its end, this WAL has one record that spans about ten segments.
    await writeVariedWal(server);
    const { flushLsn, timeline } = await server.instance.status.observe(LIMIT);
    await server.instance.stop("immediate");

    const intactEnd = await findWalEnd(server, { run: "intact" });

    await t.step("finds all flushed WAL", () => {
      assertGreaterOrEqual(intactEnd.lsn, present(flushLsn, "a flush LSN"));
      assertEquals(intactEnd.timeline, timeline);
      assertEquals(intactEnd.isShort, false);
    });

    await t.step("stops before a zeroed sector, where PostgreSQL's recovery does", async () => {
      // Four segments before the end is within the long record. The second sector leaves the page's header alone.
      const segmentLsn = (segmentOf(intactEnd.lsn, SEGMENT_BYTES) - 4) * SEGMENT_BYTES;
      await zeroSectorAt(server, segmentLsn + SECTOR_BYTES);

      const end = await findWalEnd(server, { run: "damaged" });

      assertGreater(segmentLsn, end.lsn);
      assertEquals(end.lsn, await recoveredLsn(server));
    });
  }));

Deno.test("findWalEnd() reads the files again after the server has run, even with the same cache key", () =>
  withInstances(async (kit) => {
    const server = await kit.primary("a");
    await server.instance.stop("fast");
    const cachedEnd = await findWalEnd(server, { run: "stopped" });
    await server.instance.start();
    await server.instance.stop("fast");
    // The last record, the shutdown checkpoint, is longer than 64 bytes, so this damages it.
    await zeroSectorAt(server, cachedEnd.lsn - 64);

    const end = await findWalEnd(server, { run: "stopped" });

    // A cached result would still include the damaged record.
    assertGreater(cachedEnd.lsn, end.lsn);
  }));

Deno.test("findWalEnd() ignores an old record after the end of WAL, as in a recycled file", (t) =>
  withInstances(async (kit) => {
    const server = await kit.primary("a");
    const { instance } = server;
    await instance.checkpoint(LIMIT);
    await instance.query("select pg_switch_wal()", [], LIMIT);
    await writeRow(server, 1);
    const { timeline } = await instance.status.observe(LIMIT);
    await instance.stop("immediate");
    const { lsn } = await findWalEnd(server, { run: "intact" });

    // A record with a valid checksum now follows the end. The end must stay at `lsn`.
    await copyFirstRecordTo(server, lsn);

    await t.step("if the replay position is unknown", async () => {
      const end = await instance.wal.findWalEnd({ run: "stopped", replayLsn: null });

      assertEquals(end, { lsn, timeline, isShort: false });
    });

    await t.step("if replay has reached the old record", async () => {
      const end = await instance.wal.findWalEnd({ run: "replayed", replayLsn: lsn });

      assertEquals(end, { lsn, timeline, isShort: false });
    });
  }));

/** `neededGb` is the WAL that the synchronous standbys still need. */
function retainedGb({ spaceGb, neededGb }: { spaceGb: number; neededGb: number }): number {
  return retentionBytes(spaceGb * GB, neededGb * GB) / GB;
}

Deno.test("retentionBytes() gives half of the space while less than a quarter is needed", () => {
  assertEquals(retainedGb({ spaceGb: 100, neededGb: 0 }), 50);
  assertEquals(retainedGb({ spaceGb: 100, neededGb: 24 }), 50);
});

Deno.test("retentionBytes() gives 90% of the space once a quarter is needed", () => {
  assertEquals(retainedGb({ spaceGb: 100, neededGb: 25 }), 90);
});

Deno.test("retentionBytes() leaves 2 GB free when it raises the limit", () => {
  assertEquals(retainedGb({ spaceGb: 10, neededGb: 5 }), 8);
});

Deno.test("retentionBytes() never gives less than half of the space", () => {
  assertEquals(retainedGb({ spaceGb: 2, neededGb: 1 }), 1);
});

/** Writes ordinary records, one that spans about ten segments, one that ends a segment early, and a last commit. */
async function writeVariedWal({ instance }: TestInstance): Promise<void> {
  await instance.query("create table public.many as select generate_series(1, 20000) as n", [], LIMIT);
  await instance.query("select pg_logical_emit_message(true, 'test', repeat('x', 10000000))", [], LIMIT);
  await instance.query("select pg_switch_wal()", [], LIMIT);
  await instance.query("insert into public.many values (0)", [], LIMIT);
}

/** Calls `findWalEnd()` until it has read the files. */
async function findWalEnd({ instance }: TestInstance, { run }: { run: string }): Promise<FoundWalEnd> {
  for (;;) {
    const end = await instance.wal.findWalEnd({ run, replayLsn: null });
    if (end !== "reading") return present(end, "an end");
  }
}

async function segmentPathAt({ instance, dataDir }: TestInstance, lsn: number): Promise<string> {
  const timeline = await instance.wal.newestTimeline();
  return join(dataDir, "pg_wal", walSegmentName(timeline, segmentOf(lsn, SEGMENT_BYTES), SEGMENT_BYTES));
}

async function zeroSectorAt(server: TestInstance, lsn: number): Promise<void> {
  using file = await Deno.open(await segmentPathAt(server, lsn), { write: true });
  await file.seek(lsn % SEGMENT_BYTES, Deno.SeekMode.Start);
  await file.write(new Uint8Array(SECTOR_BYTES));
}

/** Copies the first record of a segment to `lsn` in the same segment. */
async function copyFirstRecordTo(server: TestInstance, lsn: number): Promise<void> {
  const path = await segmentPathAt(server, lsn);
  const bytes = await Deno.readFile(path);
  // The record follows the segment's long page header, and begins with its length.
  const longHeaderBytes = 40;
  const recordBytes = new DataView(bytes.buffer).getUint32(longHeaderBytes, true);
  bytes.copyWithin(lsn % SEGMENT_BYTES, longHeaderBytes, longHeaderBytes + recordBytes);
  await Deno.writeFile(path, bytes);
}

/** Where PostgreSQL's own recovery ends. */
async function recoveredLsn({ instance }: TestInstance): Promise<number | null> {
  await instance.start();
  const { replayLsn } = await instance.status.observe(LIMIT);
  await instance.stop("immediate");
  return replayLsn;
}
