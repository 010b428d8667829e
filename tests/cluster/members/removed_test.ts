/**
 * Tests that the replication role and the streams of a removed node are disabled, whatever that node does.
 *
 * @module
 */
import { present } from "../../../base/mod.ts";
import { until } from "../../kits/nodes/mod.ts";
import { onPrimary } from "../../kits/postgres/backup_kit.ts";
import { connectPostgres, TEST_PASSWORD, withPgCluster } from "../../kits/postgres/mod.ts";
import { untilTrue } from "../../kits/postgres/subscriber_kit.ts";

Deno.test("a former member cannot keep its role by locking it", () =>
  withPgCluster({ size: 1, parameters: { max_prepared_transactions: "2" } }, async (cluster) => {
    const { primary } = await cluster.settled();

    // Nodes 8 and 9 are not members. The agent is frozen, so that it first sees their roles when they are locked.
    primary.agent.freeze();
    await primary.query("create role pgraft_replication_9 login replication superuser");
    await primary.query("create role pgraft_replication_8 login replication superuser");
    await primary.query(`alter role pgraft_replication_9 password '${TEST_PASSWORD}'`);

    // One role is locked by a prepared transaction, and the other by an open one.
    using session = await connectPostgres({
      address: { host: "127.0.0.1", port: primary.port },
      user: "pgraft_replication_9",
    });
    await session.query(
      "begin; set role pgraft_replication_8; alter role current_role password 'x'; prepare transaction 'x'",
    );
    await session.query("begin; alter role pgraft_replication_9 password 'x'");

    primary.agent.thaw();
    await untilTrue(primary, "select not exists (select from pg_roles where rolname ~ '_[89]$' and rolcanlogin)");
  }));

Deno.test("a standby terminates the stream of a role that was dropped while its agent was down", () =>
  withPgCluster({}, async (cluster) => {
    const standby = present((await cluster.standbys())[0], "a standby");
    await onPrimary(cluster, `create role leaver login replication password '${TEST_PASSWORD}'`);
    using _stream = await until(
      () =>
        connectPostgres({
          address: { host: "127.0.0.1", port: standby.port },
          user: "leaver",
          isReplication: true,
        }),
      { what: "the standby accepts the role" },
    );

    await standby.killAgent();
    await onPrimary(cluster, "drop role leaver");
    await untilTrue(standby, "select count(*) = 1 from pg_stat_replication where usename is null");

    standby.restart();
    await untilTrue(standby, "select count(*) = 0 from pg_stat_replication");
  }));
