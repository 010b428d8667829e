import { present } from "../../../base/mod.ts";
import { until } from "../../kits/nodes/mod.ts";
import { onPrimary } from "../../kits/postgres/backup_kit.ts";
import { connectPostgres, TEST_PASSWORD, withPgCluster } from "../../kits/postgres/mod.ts";
import { untilTrue } from "../../kits/postgres/subscriber_kit.ts";

Deno.test("a former member can't keep its role by locking it", () =>
  withPgCluster({ size: 1, parameters: { max_prepared_transactions: "2" } }, async (cluster) => {
    const { primary } = await cluster.settled();
    // The agent first sees the roles when they are locked.
    primary.agent.freeze();
    await primary.query("create role pgraft_replication_9 login replication superuser");
    await primary.query("create role pgraft_replication_8 login replication superuser");
    await primary.query(`alter role pgraft_replication_9 password '${TEST_PASSWORD}'`);
    using open = await connectPostgres({
      place: { host: "127.0.0.1", port: primary.port },
      user: "pgraft_replication_9",
    });
    await open.query(
      "begin; set role pgraft_replication_8; alter role current_role password 'x'; prepare transaction 'x'",
    );
    await open.query("begin; alter role pgraft_replication_9 password 'x'");
    primary.agent.thaw();
    await untilTrue(primary, "select not exists (select from pg_roles where rolname ~ '_[89]$' and rolcanlogin)");
  }));

Deno.test("a stream from a standby ends although its role was dropped while the agent was down", () =>
  withPgCluster({}, async (cluster) => {
    const standby = present((await cluster.standbys())[0], "a standby");
    await onPrimary(cluster, `create role leaver login replication password '${TEST_PASSWORD}'`);
    using _stream = await until(
      () =>
        connectPostgres({
          place: { host: "127.0.0.1", port: standby.port },
          user: "leaver",
          isReplication: true,
        }),
      { what: "the standby admits it" },
    );
    await standby.killAgent();
    await onPrimary(cluster, "drop role leaver");
    await untilTrue(standby, "select count(*) = 1 from pg_stat_replication where usename is null");
    standby.restart();
    await untilTrue(standby, "select count(*) = 0 from pg_stat_replication");
  }));
