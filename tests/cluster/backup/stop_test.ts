/**
 * Tests that a clean shutdown uploads the remaining WAL. The upload interval is ten minutes, so nothing else would.
 *
 * @module
 */
import { assertEquals, assertMatch } from "@std/assert";
import {
  createTestRepository,
  flagsOfNode,
  onPrimary,
  runWithNodeFlags,
  untilBackups,
  withPreview,
} from "../../kits/postgres/backup_kit.ts";
import { runCtl } from "../../kits/postgres/live_ctl_kit.ts";
import { startLedger, withPgCluster } from "../../kits/postgres/mod.ts";
import { post } from "../../kits/postgres/scenario_kit.ts";
import { needing } from "../../kits/programs.ts";
import { bucketFlags, startS3Server } from "../../kits/s3/mod.ts";

const ROWS = "select writer || '.' || number from ledger";

for (const order of ["at once", "primary first", "primary last"] as const) {
  Deno.test(`a clean stop of all nodes archives every acknowledged commit: ${order}`, async () => {
    await using repository = await createTestRepository();
    const flags = { ...repository.flags, "backup-upload-interval": "10min", "backup-test-interval": "0" };
    await withPgCluster({ flags }, async (cluster) => {
      await untilBackups(cluster, "the first backup has ended", ({ backups }) => backups.length > 0);
      const nodes = [(await cluster.settled()).primary, ...await cluster.standbys()].map(flagsOfNode);
      await using ledger = startLedger({ hosts: cluster.hosts(), everyMs: 20 });
      await ledger.untilAcknowledged(50);

      const stop = (node: string[]): Promise<string> => runWithNodeFlags(node, "pgraft stop --postgres");
      if (order === "at once") await Promise.all(nodes.map(stop));
      else for (const node of order === "primary first" ? nodes : nodes.toReversed()) await stop(node);
      await ledger.stop();

      const { rows } = await withPreview(
        nodes[0] ?? [],
        "pgraft restore --preview --to latest",
        (session) => session.query(ROWS),
      );
      const restored = new Set(rows.flat());
      const acknowledged = ledger.rows().filter(({ outcome }) => outcome === "acknowledged");
      assertEquals(acknowledged.filter(({ writer, number }) => !restored.has(`${writer}.${number}`)).length, 0);
    });
  });
}

Deno.test("a primary that is stopped right after a switchover archives its commits", async () => {
  await using repository = await createTestRepository();
  const flags = { ...repository.flags, "backup-upload-interval": "10min", "backup-test-interval": "0" };
  await withPgCluster({ flags }, async (cluster) => {
    await untilBackups(cluster, "the first backup has ended", ({ backups }) => backups.length > 0);
    const before = await cluster.settled();

    // Do not wait for the switchover's response: stop the new primary as soon as it has accepted a write.
    const switchover = post(before.primary, "/v1/switchover", {});
    const { primary } = await cluster.untilWritable(before.epoch);
    const nodeFlags = flagsOfNode(primary);
    await primary.query("insert into ledger values (1, 1)");
    await primary.agent.terminate();
    await switchover;
    for (const node of cluster.nodes) await node.kill();

    const command = "pgraft restore --preview --to latest";
    const { rows } = await withPreview(nodeFlags, command, (session) => session.query(ROWS));
    assertEquals(rows, [["1.1"]]);
  });
});

Deno.test(
  needing("a cluster backs up to SeaweedFS, and can switch over and stop while it hangs", "weed"),
  async () => {
    await using s3 = await startS3Server("weed");
    await withPgCluster({ flags: await bucketFlags(s3) }, async (cluster) => {
      await untilBackups(cluster, "the first backup is tested", ({ archive }) => archive?.tested_at_ms);

      s3.setLatency(() => 30_000);
      await onPrimary(cluster, "create table unarchived ()");

      await runCtl(cluster, "switchover --yes");
      const { primary } = await cluster.settled();
      await runWithNodeFlags(flagsOfNode(primary), "pgraft stop");

      assertMatch(cluster.output(), /code=final_wal_not_archived/);
    });
  },
);
