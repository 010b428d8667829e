import { assert, assertEquals, assertGreaterOrEqual } from "@std/assert";
import { join } from "node:path";
import { type TestInstance, withInstances, writeRow } from "../kits/pg/instance/instance_kit.ts";

/** The kit's servers have small WAL segments. */
const SEGMENT_BYTES = 1024 * 1024;

async function flushLsnOf({ instance }: TestInstance): Promise<number> {
  const { flushLsn } = await instance.status.observe({ timeoutMs: 5000 });
  assert(flushLsn !== null);
  return flushLsn;
}

/** Writes to `count` segments and completes each, and then begins one more. */
async function fillSegments(server: TestInstance, count: number): Promise<void> {
  for (let id = 1; id <= count; id++) {
    await writeRow(server, id);
    await server.instance.query("select pg_switch_wal()");
  }
  await writeRow(server, count + 1);
}

async function removeSegment(
  { instance, dataDir }: TestInstance,
  { behindCurrent }: { behindCurrent: number },
): Promise<void> {
  const [file] = await instance.query<{ name: string }>(
    `select pg_walfile_name(pg_current_wal_lsn() - ${behindCurrent * SEGMENT_BYTES}) as name`,
  );
  assert(file);
  await Deno.remove(join(dataDir, "pg_wal", file.name));
}

// oldestWalLsn() finds the start of the unbroken WAL that ends at a given LSN. The steps share a server, and run in
// order.
Deno.test("oldestWalLsn()", (t) =>
  withInstances(async (kit) => {
    const server = await kit.primary("a");
    const { wal } = server.instance;
    const completeSegments = 4;
    await fillSegments(server, completeSegments);
    const endLsn = await flushLsnOf(server);

    await t.step("reaches back over all segments if none is missing", async () => {
      const oldestLsn = await wal.oldestWalLsn(endLsn);

      assert(oldestLsn !== null);
      assertGreaterOrEqual(endLsn - oldestLsn, completeSegments * SEGMENT_BYTES);
    });

    await t.step("stops after a missing segment", async () => {
      await removeSegment(server, { behindCurrent: 2 });

      const oldestLsn = await wal.oldestWalLsn(endLsn);

      // The current segment has the last byte before `endLsn`. One segment lies between it and the gap.
      const currentSegmentLsn = Math.floor((endLsn - 1) / SEGMENT_BYTES) * SEGMENT_BYTES;
      assertEquals(oldestLsn, currentSegmentLsn - SEGMENT_BYTES);
    });

    await t.step("returns null for an LSN beyond the server's WAL", async () => {
      const farLsn = 2 ** 50;

      assertEquals(await wal.oldestWalLsn(farLsn), null);
    });
  }));
