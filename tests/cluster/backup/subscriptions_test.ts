import { assertEquals, assertMatch } from "@std/assert";
import { makeTestTarget, onPrimary, runWithNodeFlags, untilRestorable } from "../../kits/postgres/backup_kit.ts";
import { withPgCluster } from "../../kits/postgres/mod.ts";
import { sourceAt, untilTrue } from "../../kits/postgres/subscriber_kit.ts";
import { installProgram, runWithoutNode } from "./without_node.ts";

const TABLE = "create table orders (id int primary key)";

Deno.test("a copy from a backup takes no rows from the publisher of a subscription", async (t) => {
  await using target = await makeTestTarget();
  await installProgram(target);
  const options = { size: 1, flags: { ...target.encryptedFlags, "backup-test-interval": "0" } };
  await withPgCluster({ size: 1, parameters: { wal_level: "logical" } }, async (publisher) => {
    await onPrimary(publisher, TABLE, "create publication orders for table orders", "insert into orders values (1)");
    const source = sourceAt([publisher.node(1).port]);
    await withPgCluster(options, async (cluster) => {
      await untilRestorable(cluster);
      await onPrimary(cluster, TABLE, `create subscription orders connection '${source}' publication orders`);
      await untilTrue(cluster.node(1), "select bool_and(srsubstate = 'r') from pg_subscription_rel");
      await onPrimary(cluster, "select pg_create_restore_point('one')");
      await onPrimary(publisher, "insert into orders values (2)");
      await untilTrue(cluster.node(1), "select count(*) = 2 from orders");
      await untilRestorable(cluster);
    });

    await t.step("an export runs no subscription", async () => {
      try {
        await runWithoutNode(
          target,
          `pgraft archive export copy --to latest; pg_ctl -D copy -l copy.log -o "-h '' -k ${target.root}" start`,
        );
        assertEquals(await runWithoutNode(target, `psql -XAtc "show max_logical_replication_workers"`), "0\n");
      } finally {
        await runWithoutNode(target, "pg_ctl -D copy stop -m immediate || true");
      }
    });
    await t.step("a restore disables it, since it would skip the later rows, and says so", async () => {
      let said = "";
      const beforeStart = async (flags: readonly string[]): Promise<void> => {
        said = await runWithNodeFlags(flags, "pgraft restore --to one");
      };
      await withPgCluster({ ...options, beforeStart, settle: false }, async (restored) => {
        assertEquals(await onPrimary(restored, "select subenabled from pg_subscription"), "f");
        assertMatch(said, /subscriptions are disabled.*: orders/);
      });
    });
  });
});
