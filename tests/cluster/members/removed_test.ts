/**
 * Tests that a removed node loses its access, whatever it does.
 *
 * Node N replicates as the role `pgraft_replication_N`. Each node's pgraft process, the agent, disables such roles of
 * nodes that are not members. `untilTrue()` waits until a query returns true.
 *
 * @module
 */
import { present } from "../../../base/mod.ts";
import { until } from "../../kits/nodes/mod.ts";
import { onPrimary } from "../../kits/postgres/backup_kit.ts";
import {
  connectPostgres,
  type PgNode,
  TEST_PASSWORD,
  type WireConnection,
  withPgCluster,
} from "../../kits/postgres/mod.ts";
import { untilTrue } from "../../kits/postgres/subscriber_kit.ts";

/** The roles of nodes 8 and 9, which are not members. They stand for nodes that were removed. */
const ROLE_8 = "pgraft_replication_8";
const ROLE_9 = "pgraft_replication_9";

/** Opens a replication connection as a role, as soon as the node accepts it. */
function untilStreamOpens({ port }: PgNode, user: string): Promise<WireConnection> {
  return until(() => connectPostgres({ address: { host: "127.0.0.1", port }, user, isReplication: true }), {
    what: "the standby accepts the role",
  });
}

Deno.test("a former member cannot keep its role by locking it", () =>
  // PostgreSQL allows no prepared transactions by default.
  withPgCluster({ size: 1, parameters: { max_prepared_transactions: "2" } }, async (cluster) => {
    const { primary } = await cluster.settled();
    // The agent is frozen, so that it first sees the roles when they are already locked.
    primary.agent.freeze();
    await primary.query(`create role ${ROLE_9} login replication superuser`);
    await primary.query(`create role ${ROLE_8} login replication superuser`);
    await primary.query(`alter role ${ROLE_9} password '${TEST_PASSWORD}'`);
    using session = await connectPostgres({ address: { host: "127.0.0.1", port: primary.port }, user: ROLE_9 });
    // An uncommitted change locks a role: one in a prepared transaction, and the other in an open one.
    await session.query(`begin; set role ${ROLE_8}; alter role current_role password 'x'; prepare transaction 'x'`);
    await session.query(`begin; alter role ${ROLE_9} password 'x'`);

    primary.agent.thaw();

    await untilTrue(
      primary,
      `select not exists (select from pg_roles where rolname in ('${ROLE_8}', '${ROLE_9}') and rolcanlogin)`,
    );
  }));

Deno.test("a standby terminates the stream of a role that was dropped while its agent was down", () =>
  withPgCluster({}, async (cluster) => {
    const standby = present((await cluster.standbys())[0], "a standby");
    await onPrimary(cluster, `create role leaver login replication password '${TEST_PASSWORD}'`);
    using _stream = await untilStreamOpens(standby, "leaver");
    await standby.killAgent();
    await onPrimary(cluster, "drop role leaver");
    // PostgreSQL keeps the stream of a dropped role, and shows it without a user name.
    await untilTrue(standby, "select count(*) = 1 from pg_stat_replication where usename is null");

    // This starts the agent. PostgreSQL has kept running without it.
    standby.restart();

    await untilTrue(standby, "select count(*) = 0 from pg_stat_replication");
  }));
