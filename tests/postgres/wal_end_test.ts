import { assert, assertEquals } from "@std/assert";
import { join } from "node:path";
import { present } from "../../base/mod.ts";
import { LIMIT_MS, type TestInstance, withKit, writeRow } from "../kits/pg/instance/instance_kit.ts";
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

async function endOf({ instance }: TestInstance, run: string): Promise<FoundWalEnd | null> {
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

Deno.test("the end of WAL in the files is where recovery ends, also at a bad sector (R37, R38)", () =>
  withKit(async (kit) => {
    const made = await kit.primary("a");
    const { instance } = made;
    await instance.checkpoint(LIMIT);
    for (const sql of STATEMENTS) await instance.query(sql, [], LIMIT);
    const { flushLsn, timeline } = await instance.status.observe(LIMIT);
    await instance.stop("immediate");
    const whole = present(await endOf(made, "whole"), "an end");
    assert(whole.lsn >= (flushLsn ?? Infinity));
    assertEquals([whole.timeline, whole.isShort], [timeline, false]);

    // This is within the long record, and leaves the page's header alone.
    const damagedLsn = (segmentOf(whole.lsn, SEGMENT_BYTES) - 4) * SEGMENT_BYTES;
    await zeroSectorAt(made, damagedLsn + 512);
    const cut = present(await endOf(made, "damaged"), "an end");
    assert(cut.lsn < damagedLsn);
    assertEquals(cut.lsn, await recoveredLsn(made));
  }));

Deno.test("the end of WAL is read anew after the server has run again (R37)", () =>
  withKit(async (kit) => {
    const made = await kit.primary("a");
    const { instance } = made;
    await instance.stop("fast");
    const first = present(await endOf(made, "stopped"), "an end");
    await instance.start();
    await instance.stop("fast");
    await zeroSectorAt(made, first.lsn - 64);
    const second = present(await endOf(made, "stopped"), "an end");
    assert(second.lsn < first.lsn);
  }));

Deno.test("slots keep half of the room, and nearly all of it for a standby that commits depend on (R41)", () => {
  const gb = 2 ** 30;
  const rows = [[100, 0, 50], [100, 24, 50], [100, 25, 90], [10, 5, 8], [2, 1, 1]] as const;
  for (const [room, needed, kept] of rows) {
    assertEquals(retentionBytes(room * gb, needed * gb), kept * gb);
  }
});

Deno.test("an old record after the end of WAL, as in a recycled file, is not mistaken for the next one (R37)", () =>
  withKit(async (kit) => {
    const made = await kit.primary("a");
    const { instance, dataDir } = made;
    await instance.checkpoint(LIMIT);
    await instance.query("select pg_switch_wal()", [], LIMIT);
    await writeRow(made, 1);
    const { timeline } = await instance.status.observe(LIMIT);
    await instance.stop("immediate");
    const { lsn } = present(await endOf(made, "first"), "an end");
    const segmentBytes = 1 << 20;
    const name = walSegmentName(timeline, segmentOf(lsn, segmentBytes), segmentBytes);
    const bytes = await Deno.readFile(join(dataDir, "pg_wal", name));
    // The segment's first record follows its long header.
    const length = new DataView(bytes.buffer).getUint32(40, true);
    bytes.copyWithin(lsn % segmentBytes, 40, 40 + length);
    await Deno.writeFile(join(dataDir, "pg_wal", name), bytes);
    for (const replayLsn of [null, lsn]) {
      const end = await instance.wal.findWalEnd({ run: `${replayLsn}`, replayLsn });
      assertEquals(end, { lsn, timeline, isShort: false });
    }
  }));
