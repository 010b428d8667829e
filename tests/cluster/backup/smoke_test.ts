import { assertEquals } from "@std/assert";
import { createTestRepository, onPrimary, untilRestorable } from "../../kits/postgres/backup_kit.ts";
import { withPgCluster } from "../../kits/postgres/mod.ts";
import { LONG_TIMEOUT_FLAGS } from "../../kits/postgres/scenario_kit.ts";
import { queryPreview } from "./support.ts";

Deno.test("a restore has the rows that were written after the base backup", async () => {
  await using repository = await createTestRepository();
  await withPgCluster({ size: 1, flags: { ...LONG_TIMEOUT_FLAGS, ...repository.flags } }, async (cluster) => {
    // untilRestorable() waits until every commit so far can be restored: first for the automatic base backup, and then
    // for the table's WAL.
    await untilRestorable(cluster);
    await onPrimary(cluster, "create table orders as select generate_series(1, 7) as id");
    await untilRestorable(cluster);

    // A preview is a restore into a temporary read-only server.
    const command = "pgraft restore --preview --to latest";
    const rows = await queryPreview(cluster.node(1), command, "select count(*) from orders");

    assertEquals(rows, [["7"]]);
  });
});
