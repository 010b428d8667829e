/**
 * Tests failure detection and failover while a system catalog is locked. Such a lock blocks new logins, including the
 * agent's, on the primary and on every standby that replays it.
 *
 * @module
 */
import { assert, assertEquals } from "@std/assert";
import { present } from "../../../base/mod.ts";
import { roleName } from "../../../pg/cluster/mod.ts";
import { until } from "../../kits/nodes/mod.ts";
import {
  bothStandbys,
  freezeProcessByTitle,
  LONG_STATEMENT_MS,
  reportDowntime,
  testUnderLoad,
  untilStatusMessage,
} from "../../kits/postgres/fault_test_kit.ts";
import type { PgNode, WireConnection } from "../../kits/postgres/mod.ts";

const CATALOG_LOCKED = /lock on a system catalog/;

/** The catalogs that a login or a first statement reads, beside the shared ones. */
const LOGIN_CATALOGS = [
  "pg_class",
  "pg_attribute",
  "pg_index",
  "pg_am",
  "pg_opclass",
  "pg_amproc",
  "pg_namespace",
  "pg_type",
  "pg_proc",
  "pg_operator",
  "pg_rewrite",
  "pg_event_trigger",
];

async function listLoginCatalogs(primary: PgNode): Promise<string[]> {
  const { rows } = await primary.query("select relname from pg_class where relisshared and relkind = 'r' order by 1");
  return [...rows.map(([name]) => name ?? ""), ...LOGIN_CATALOGS];
}

/** Begins a transaction with a statement, and returns when every standby has replayed its locks. */
async function holdLock(primary: PgNode, statement: string, database = "postgres"): Promise<WireConnection> {
  const session = await primary.connect(database);
  await session.query(`begin; ${statement}`);
  const lsn = (await session.query("select pg_switch_wal()")).rows[0]?.[0];
  await until(async () => {
    const { rows } = await session.query(
      `select pg_stat_clear_snapshot(); select bool_and(replay_lsn >= '${lsn}') from pg_stat_replication`,
    );
    return rows[0]?.[0] === "t" || null;
  }, { what: "the standbys have replayed the lock" });
  return session;
}

testUnderLoad("R37: a catalog that is locked for 30 s causes no failover", {}, async ({ cluster, before }) => {
  using session = await holdLock(before.primary, "reindex table pg_authid");
  await untilStatusMessage(cluster, before.primary, CATALOG_LOCKED);

  const processCount = before.primary.processes().length;
  await session.query("select pg_sleep(30)", LONG_STATEMENT_MS);
  // Logins that wait for the lock must not use up the connection slots.
  assert(before.primary.processes().length < processCount + 10);

  await session.query("commit");
  assertEquals(await cluster.settled(), before);
  assertEquals((await cluster.history()).length, 1);
});

testUnderLoad("a primary is not reported as writable while a lock blocks all logins", {}, async (scenario) => {
  const { cluster, before } = scenario;
  const untilWritable = (isWritable: boolean, when: string): Promise<true> =>
    until(async () => (await cluster.view()).service?.writable === isWritable || null, {
      what: `writable is ${isWritable} ${when}`,
      timeoutMs: 30_000,
    });

  // A lock on pg_authid also blocks the agent's open session. One on pg_db_role_setting blocks only logins.
  for (const catalog of ["pg_authid", "pg_db_role_setting"]) {
    using session = await holdLock(before.primary, `lock table ${catalog}`);
    await untilWritable(false, `with ${catalog} locked`);
    await session.query("commit");
    await untilWritable(true, `after the lock on ${catalog}`);
  }

  assertEquals(await cluster.settled(), before);
});

testUnderLoad("R37: no lock on a catalog that logins read causes a failover", {
  flags: { "cluster-failover-timeout": "1s" },
}, async ({ cluster, before }) => {
  for (const catalog of await listLoginCatalogs(before.primary)) {
    using session = await holdLock(before.primary, `lock table ${catalog}`);
    // The lock is held for longer than the failover timeout.
    await session.query("select pg_sleep(2.5); commit");

    assertEquals(await cluster.settled(), before, catalog);
  }
});

testUnderLoad("R37: a primary that dies with a catalog locked is replaced", {}, async ({ cluster, ledger, before }) => {
  await before.primary.query("create database other");
  const cases: [statement: string, database: string][] = [
    ...(await listLoginCatalogs(before.primary)).map((name): [string, string] => [`lock table ${name}`, "postgres"]),
    ["reindex table pg_authid", "postgres"],
    ["lock table pg_authid", "other"],
    ["lock table pg_class, pg_attribute", "other"],
  ];

  for (const [statement, database] of cases) {
    const { primary, epoch } = await cluster.settled();
    using _session = await holdLock(primary, statement, database);

    const sinceMs = await primary.kill();
    await cluster.untilWritable(epoch);
    await reportDowntime(ledger, sinceMs, `${statement} in ${database}`);

    primary.restart();
    assertEquals((await cluster.settled()).epoch, epoch + 1, statement);
  }
});

testUnderLoad(
  "R16, R37: the winner catches up from a standby whose catalog is locked",
  {},
  async ({ cluster, before }) => {
    const [source, target] = await bothStandbys(cluster);
    const { primary, epoch } = before;
    assertEquals(
      (await primary.agent.client.request("PUT", `/v1/nodes/${source.id}/tags`, { nofailover: true })).kind,
      "ok",
    );

    // The only candidate misses 40 MB of WAL, which it must fetch from the locked standby.
    await freezeProcessByTitle(primary, new RegExp(`walsender ${roleName(target.id)} `));
    using session = await primary.connect();
    await session.query("select pg_logical_emit_message(true, 'test', repeat('x', 40 << 20))", LONG_STATEMENT_MS);
    await session.query("begin; lock table pg_authid; select pg_switch_wal()");
    await untilStatusMessage(cluster, source, CATALOG_LOCKED);

    await primary.kill();
    assertEquals(await cluster.untilWritable(epoch), { primary: target, epoch: epoch + 1 });
    primary.restart();
  },
);

for (const size of [1, 3]) {
  testUnderLoad(
    `R37: a ${size}-node cluster recovers from a power loss while a catalog is locked`,
    { size },
    async ({ cluster, before: { primary, epoch } }) => {
      using session = await primary.connect();
      await session.query("begin; lock table pg_authid, pg_attribute; select pg_switch_wal()");

      await Promise.all(cluster.nodes.map((node) => node.kill()));
      for (const node of cluster.nodes) node.restart();

      await cluster.untilWritable(epoch);
    },
  );
}

testUnderLoad("R6, R37: a commit that holds a catalog lock completes after the only standby dies", {
  size: 2,
  witness: true,
}, async ({ cluster, before }) => {
  const standby = present((await cluster.standbys())[0], "a standby");
  using session = await holdLock(before.primary, "reindex table pg_authid");
  await untilStatusMessage(cluster, before.primary, CATALOG_LOCKED);

  await standby.kill();
  await session.query("commit");

  standby.restart();
  assertEquals(await cluster.settled(), before);
});
