import { assert, assertEquals } from "@std/assert";
import { join } from "node:path";
import { present } from "../../base/mod.ts";
import { LIMIT_MS, type TestInstance, withInstances, writeRow } from "../kits/pg/instance/instance_kit.ts";
import { retentionBytes } from "../../pg/instance/config/wal_retention.ts";
import type { FoundWalEnd } from "../../pg/instance/wal/wal.ts";
import { segmentOf, walSegmentName } from "../../pg/instance/wal/file_names.ts";

const LIMIT = { timeoutMs: LIMIT_MS };

/** Ordinary records, one that spans segments, and one that ends a segment early. */
const STATEMENTS = [
  "create table public.many as select generate_series(1, 20000) as n",
  "select pg_logical_emit_message(true, 'test', repeat('x', 10000000))",
  "select pg_switch_wal()",
  "insert into public.many values (0)",
];

/** Polls until the WAL files have been read. `run` identifies the server's run for the cached result. */
async function findWalEnd({ instance }: TestInstance, run: string): Promise<FoundWalEnd | null> {
  for (;;) {
    const end = await instance.wal.findWalEnd({ run, replayLsn: null });
    if (end !== "reading") return end;
  }
}

const SEGMENT_BYTES = 1 << 20;

async function zeroSectorAt({ instance, dataDir }: TestInstance, lsn: number): Promise<void> {
  const timeline = await instance.wal.newestTimeline();
  const name = walSegmentName(timeline, segmentOf(lsn, SEGMENT_BYTES), SEGMENT_BYTES);
  using file = await Deno.open(join(dataDir, "pg_wal", name), { write: true });
  await file.seek(lsn % SEGMENT_BYTES, Deno.SeekMode.Start);
  await file.write(new Uint8Array(512));
}

/** Where PostgreSQL's own recovery ends. */
async function recoveredLsn({ instance }: TestInstance): Promise<number | null> {
  await instance.start();
  const { replayLsn } = await instance.status.observe(LIMIT);
  await instance.stop("immediate");
  return replayLsn;
}

Deno.test("findWalEnd() agrees with PostgreSQL's recovery, also at a zeroed sector (R37, R38)", () =>
  withInstances(async (kit) => {
    const server = await kit.primary("a");
    const { instance } = server;
    await instance.checkpoint(LIMIT);
    for (const sql of STATEMENTS) await instance.query(sql, [], LIMIT);
    const { flushLsn, timeline } = await instance.status.observe(LIMIT);
    await instance.stop("immediate");

    const intactEnd = present(await findWalEnd(server, "whole"), "an end");
    assert(intactEnd.lsn >= (flushLsn ?? Infinity));
    assertEquals([intactEnd.timeline, intactEnd.isShort], [timeline, false]);

    // This is within the long record, and leaves the page's header alone.
    const damagedLsn = (segmentOf(intactEnd.lsn, SEGMENT_BYTES) - 4) * SEGMENT_BYTES;
    await zeroSectorAt(server, damagedLsn + 512);
    const damagedEnd = present(await findWalEnd(server, "damaged"), "an end");
    assert(damagedEnd.lsn < damagedLsn);
    assertEquals(damagedEnd.lsn, await recoveredLsn(server));
  }));

Deno.test("findWalEnd() reads the files again after the server has run (R37)", () =>
  withInstances(async (kit) => {
    const server = await kit.primary("a");
    const { instance } = server;
    await instance.stop("fast");
    const first = present(await findWalEnd(server, "stopped"), "an end");

    // Damage the last record after another run. A cached result would not show that.
    await instance.start();
    await instance.stop("fast");
    await zeroSectorAt(server, first.lsn - 64);

    const second = present(await findWalEnd(server, "stopped"), "an end");
    assert(second.lsn < first.lsn);
  }));

Deno.test("retentionBytes() gives slots half of the disk, or nearly all for a synchronous standby (R41)", () => {
  const gb = 2 ** 30;
  const rows = [
    { spaceGb: 100, neededGb: 0, retainedGb: 50 },
    { spaceGb: 100, neededGb: 24, retainedGb: 50 },
    { spaceGb: 100, neededGb: 25, retainedGb: 90 },
    { spaceGb: 10, neededGb: 5, retainedGb: 8 },
    { spaceGb: 2, neededGb: 1, retainedGb: 1 },
  ];

  for (const { spaceGb, neededGb, retainedGb } of rows) {
    assertEquals(retentionBytes(spaceGb * gb, neededGb * gb), retainedGb * gb);
  }
});

Deno.test("an old record after the end of WAL, as in a recycled file, is not mistaken for the next one (R37)", () =>
  withInstances(async (kit) => {
    const server = await kit.primary("a");
    const { instance, dataDir } = server;
    await instance.checkpoint(LIMIT);
    await instance.query("select pg_switch_wal()", [], LIMIT);
    await writeRow(server, 1);
    const { timeline } = await instance.status.observe(LIMIT);
    await instance.stop("immediate");
    const { lsn } = present(await findWalEnd(server, "first"), "an end");

    // Copy the segment's first record, which follows its long page header, to the end of the WAL.
    const longHeaderBytes = 40;
    const name = walSegmentName(timeline, segmentOf(lsn, SEGMENT_BYTES), SEGMENT_BYTES);
    const bytes = await Deno.readFile(join(dataDir, "pg_wal", name));
    const recordBytes = new DataView(bytes.buffer).getUint32(longHeaderBytes, true);
    bytes.copyWithin(lsn % SEGMENT_BYTES, longHeaderBytes, longHeaderBytes + recordBytes);
    await Deno.writeFile(join(dataDir, "pg_wal", name), bytes);

    for (const replayLsn of [null, lsn]) {
      const end = await instance.wal.findWalEnd({ run: `${replayLsn}`, replayLsn });
      assertEquals(end, { lsn, timeline, isShort: false });
    }
  }));
