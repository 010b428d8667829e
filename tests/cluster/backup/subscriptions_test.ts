/**
 * Tests restores of a logical replication subscriber. The publisher's slot has moved on since the backup, so a restored
 * subscription would skip rows, and would take further ones away from the original subscriber.
 *
 * `runWithoutNode()` runs a shell script in a scratch directory, with access to the repository but to no node. It finds
 * `pgraft` there after `installProgram()`.
 *
 * @module
 */
import { assertEquals, assertMatch } from "@std/assert";
import { createTestRepository, onPrimary, untilRestorable } from "../../kits/postgres/backup_kit.ts";
import { type PgCluster, withPgCluster } from "../../kits/postgres/mod.ts";
import { sourceAt, untilTrue } from "../../kits/postgres/subscriber_kit.ts";
import { step } from "../../kits/steps.ts";
import { NO_SCHEDULED_VERIFY, withRestoreOutput } from "./support.ts";
import { installProgram, runWithoutNode } from "./without_node.ts";

const CREATE_ORDERS = "create table orders (id int primary key)";

/** Subscribes to the publisher's first row, creates the restore point `one`, and archives a second row. */
async function subscribeAndArchive(subscriber: PgCluster, publisher: PgCluster): Promise<void> {
  const source = sourceAt([publisher.node(1).port]);
  await untilRestorable(subscriber);
  await onPrimary(subscriber, CREATE_ORDERS, `create subscription orders connection '${source}' publication orders`);
  // The state 'r' means that the initial copy is complete.
  await untilTrue(subscriber.node(1), "select bool_and(srsubstate = 'r') from pg_subscription_rel");
  await onPrimary(subscriber, "select pg_create_restore_point('one')");

  await onPrimary(publisher, "insert into orders values (2)");
  await untilTrue(subscriber.node(1), "select count(*) = 2 from orders");
  await untilRestorable(subscriber);
}

Deno.test("a restored subscriber does not consume rows from its publisher", async (t) => {
  await using repository = await createTestRepository();
  await installProgram(repository);
  const options = { size: 1, flags: { ...repository.encryptedFlags, ...NO_SCHEDULED_VERIFY } };
  await withPgCluster({ size: 1, parameters: { wal_level: "logical" } }, async (publisher) => {
    await onPrimary(
      publisher,
      CREATE_ORDERS,
      "create publication orders for table orders",
      "insert into orders values (1)",
    );
    await withPgCluster(options, (subscriber) => subscribeAndArchive(subscriber, publisher));

    await t.step("an exported data directory starts no subscription workers", async () => {
      await using cleanup = new AsyncDisposableStack();
      cleanup.defer(async () => void await runWithoutNode(repository, "pg_ctl -D copy stop -m immediate || true"));
      // This writes a data directory named "copy", which a plain PostgreSQL then starts on.
      await runWithoutNode(repository, "pgraft archive export copy --to latest");
      await runWithoutNode(repository, `pg_ctl -D copy -l copy.log -o "-h '' -k ${repository.root}" start`);

      const workerLimit = await runWithoutNode(repository, `psql -XAtc "show max_logical_replication_workers"`);

      assertEquals(workerLimit, "0\n");
    });

    // `one` is the restore point that the subscriber has created while its subscription was enabled.
    await withRestoreOutput(options, "pgraft restore --to one", async (restored, restoreOutput) => {
      await step(t, "a restore disables the subscription", async () => {
        assertEquals(await onPrimary(restored, "select subenabled from pg_subscription"), "f");
      });

      await step(t, "a restore names the subscription that it has disabled", () => {
        assertMatch(restoreOutput, /subscriptions are disabled.*: orders/);
      });
    });
  });
});
