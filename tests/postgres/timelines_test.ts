import { assert, assertEquals } from "@std/assert";
import { join } from "node:path";
import { type TestInstance, withInstances, writeRow } from "../kits/pg/instance/instance_kit.ts";

const SEGMENT_BYTES = 1024 * 1024;

async function flushLsnOf({ instance }: TestInstance): Promise<number> {
  const { flushLsn } = await instance.status.observe({ timeoutMs: 5000 });
  assert(flushLsn !== null);
  return flushLsn;
}

Deno.test("oldestWalLsn() returns the start of the WAL after the last missing segment", () =>
  withInstances(async (kit) => {
    const server = await kit.primary("a");
    const { instance, dataDir } = server;

    for (let id = 1; id <= 4; id++) {
      await writeRow(server, id);
      await instance.query("select pg_switch_wal()");
    }
    await writeRow(server, 5);

    const endLsn = await flushLsnOf(server);
    const oldestLsn = await instance.wal.oldestWalLsn(endLsn);
    assert(oldestLsn !== null && oldestLsn <= endLsn - 4 * SEGMENT_BYTES);

    // Remove the segment that is two before the current one.
    const [file] = await instance.query<{ name: string }>(
      `select pg_walfile_name(pg_current_wal_lsn() - 2 * ${SEGMENT_BYTES}) as name`,
    );
    await Deno.remove(join(dataDir, "pg_wal", file?.name ?? ""));
    const lastSegmentLsn = Math.floor((endLsn - 1) / SEGMENT_BYTES) * SEGMENT_BYTES;
    assertEquals(await instance.wal.oldestWalLsn(endLsn), lastSegmentLsn - SEGMENT_BYTES);

    // A position beyond the server's WAL.
    assertEquals(await instance.wal.oldestWalLsn(2 ** 50), null);
  }));
