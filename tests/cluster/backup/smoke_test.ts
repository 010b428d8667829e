import { assertEquals } from "@std/assert";
import {
  createTestRepository,
  flagsOfNode,
  onPrimary,
  untilRestorable,
  withPreview,
} from "../../kits/postgres/backup_kit.ts";
import { withPgCluster } from "../../kits/postgres/mod.ts";
import { LONG_TIMEOUT_FLAGS } from "../../kits/postgres/scenario_kit.ts";

Deno.test("a restore has the rows that were written after the base backup", async () => {
  await using repository = await createTestRepository();
  await withPgCluster({ size: 1, flags: { ...LONG_TIMEOUT_FLAGS, ...repository.flags } }, async (cluster) => {
    // Waits for the automatic first backup, and later for the WAL of the table.
    await untilRestorable(cluster);

    await onPrimary(cluster, "create table orders as select generate_series(1, 7) as id");
    await untilRestorable(cluster);

    await withPreview(flagsOfNode(cluster.node(1)), "pgraft restore --preview --to latest", async (session) => {
      assertEquals((await session.query("select count(*) from orders")).rows, [["7"]]);
    });
  });
});
