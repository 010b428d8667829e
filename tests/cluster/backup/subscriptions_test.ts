import { assertEquals, assertMatch } from "@std/assert";
import { createTestRepository, onPrimary, runWithNodeFlags, untilRestorable } from "../../kits/postgres/backup_kit.ts";
import { withPgCluster } from "../../kits/postgres/mod.ts";
import { sourceAt, untilTrue } from "../../kits/postgres/subscriber_kit.ts";
import { installProgram, runWithoutNode } from "./without_node.ts";

const TABLE = "create table orders (id int primary key)";

Deno.test("a restored copy does not consume rows from the publisher of a subscription", async (t) => {
  await using repository = await createTestRepository();
  await installProgram(repository);
  const options = { size: 1, flags: { ...repository.encryptedFlags, "backup-test-interval": "0" } };
  await withPgCluster({ size: 1, parameters: { wal_level: "logical" } }, async (publisher) => {
    await onPrimary(publisher, TABLE, "create publication orders for table orders", "insert into orders values (1)");
    const source = sourceAt([publisher.node(1).port]);

    // Archive a subscriber that receives one row before the restore point `one`, and one after it.
    await withPgCluster(options, async (cluster) => {
      await untilRestorable(cluster);
      await onPrimary(cluster, TABLE, `create subscription orders connection '${source}' publication orders`);
      await untilTrue(cluster.node(1), "select bool_and(srsubstate = 'r') from pg_subscription_rel");
      await onPrimary(cluster, "select pg_create_restore_point('one')");
      await onPrimary(publisher, "insert into orders values (2)");
      await untilTrue(cluster.node(1), "select count(*) = 2 from orders");
      await untilRestorable(cluster);
    });

    await t.step("an exported data directory starts no subscription workers", async () => {
      try {
        await runWithoutNode(
          repository,
          `pgraft archive export copy --to latest; pg_ctl -D copy -l copy.log -o "-h '' -k ${repository.root}" start`,
        );
        assertEquals(await runWithoutNode(repository, `psql -XAtc "show max_logical_replication_workers"`), "0\n");
      } finally {
        await runWithoutNode(repository, "pg_ctl -D copy stop -m immediate || true");
      }
    });

    await t.step("a restore disables the subscription, which would skip the later rows, and warns", async () => {
      let restoreOutput = "";
      const beforeStart = async (flags: readonly string[]): Promise<void> => {
        restoreOutput = await runWithNodeFlags(flags, "pgraft restore --to one");
      };
      await withPgCluster({ ...options, beforeStart, settle: false }, async (restored) => {
        assertEquals(await onPrimary(restored, "select subenabled from pg_subscription"), "f");
        assertMatch(restoreOutput, /subscriptions are disabled.*: orders/);
      });
    });
  });
});
