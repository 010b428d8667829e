/**
 * Tests failure detection and failover while a system catalog is locked (rule R37 in docs/internals/rules.md: recovery
 * needs no SQL). Such a lock blocks new logins, including the agent's, on the primary and on every standby that replays
 * it.
 *
 * A node is PostgreSQL plus the pgraft process that manages it, its agent. `kill()` ends both like a power loss, and
 * `restart()` starts the agent again. A cluster has three nodes unless `size` says otherwise. A witness is an extra
 * node that only votes in Raft. An epoch is the term of one primary: `untilWritable(epoch)` waits for the primary of a
 * later one, and `settled()` until all standbys stream. A test under load has clients insert rows throughout
 * (`ledger`), and fails if an acknowledged row is lost. `before` is the primary and the epoch at its start.
 * `reportDowntime()` waits for writes to resume, and prints the delay. The steps of a test share its cluster, and run
 * in order until one fails.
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
import type { PgCluster, PgNode, WireConnection } from "../../kits/postgres/mod.ts";
import type { FaultUnderLoad } from "../../kits/postgres/scenario_kit.ts";
import { testStepsUnderLoad } from "../ordered_steps.ts";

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

/** Waits for a healthy cluster, and asserts that its primary and epoch are still those from the start of the test. */
async function assertNoFailover({ cluster, before }: FaultUnderLoad): Promise<void> {
  assertEquals(await cluster.settled(), before);
}

function untilStatusSays(cluster: PgCluster, { writable }: { writable: boolean }): Promise<true> {
  return until(async () => (await cluster.view()).service?.writable === writable || null, {
    what: `writable is ${writable}`,
    timeoutMs: 30_000,
  });
}

testStepsUnderLoad("a catalog that is locked for 30 s", {}, async (scenario, step) => {
  const { cluster, before: { primary } } = scenario;
  using session = await holdLock(primary, "reindex table pg_authid");

  await step("is reported in the primary's status", () => untilStatusMessage(cluster, primary, CATALOG_LOCKED));

  await step("does not fill the connection slots with waiting logins", async () => {
    const processesBefore = primary.processes().length;

    await session.query("select pg_sleep(30)", LONG_STATEMENT_MS);

    const newProcesses = primary.processes().length - processesBefore;
    // The agent keeps only one waiting login. The bound is loose, to allow for unrelated processes.
    assert(newProcesses < 10, `${newProcesses} new processes`);
  });

  await step("causes no failover", async () => {
    await session.query("commit");

    await assertNoFailover(scenario);
    const history = await cluster.history();
    assertEquals(history.length, 1, "The history must have only the bootstrap");
  });
});

const LOGIN_BLOCKERS = [
  { name: "that blocks logins and the agent's open session", catalog: "pg_authid" },
  { name: "that blocks only logins", catalog: "pg_db_role_setting" },
];

testStepsUnderLoad("a primary that clients cannot log in to", {}, async (scenario, step) => {
  const { cluster, before: { primary } } = scenario;

  for (const { name, catalog } of LOGIN_BLOCKERS) {
    await step(`is reported as not writable for the duration of a lock ${name}`, async () => {
      using session = await holdLock(primary, `lock table ${catalog}`);
      await untilStatusSays(cluster, { writable: false });

      await session.query("commit");
      await untilStatusSays(cluster, { writable: true });
    });
  }

  await step("is not replaced because of these locks", () => assertNoFailover(scenario));
});

const ONE_SECOND_TIMEOUT = { flags: { "cluster-failover-timeout": "1s" } };

testStepsUnderLoad("a lock that outlasts the failover timeout", ONE_SECOND_TIMEOUT, async (scenario, step) => {
  const { primary } = scenario.before;

  for (const catalog of await listLoginCatalogs(primary)) {
    await step(`causes no failover if it is on ${catalog}`, async () => {
      using session = await holdLock(primary, `lock table ${catalog}`);

      // The lock is held for 2.5 times the timeout of 1 s.
      await session.query("select pg_sleep(2.5); commit");

      await assertNoFailover(scenario);
    });
  }
});

testStepsUnderLoad("a single failover replaces a primary that dies", {}, async ({ cluster, ledger, before }, step) => {
  await before.primary.query("create database other");
  const catalogs = await listLoginCatalogs(before.primary);
  const locks = [
    ...catalogs.map((catalog) => ({ statement: `lock table ${catalog}`, database: "postgres" })),
    { statement: "reindex table pg_authid", database: "postgres" },
    { statement: "lock table pg_authid", database: "other" },
    { statement: "lock table pg_class, pg_attribute", database: "other" },
  ];

  for (const { statement, database } of locks) {
    await step(`after "${statement}" in the database ${database}`, async () => {
      const { primary, epoch } = await cluster.settled();
      using _session = await holdLock(primary, statement, database);

      const killedAtMs = await primary.kill();

      await cluster.untilWritable(epoch);
      await reportDowntime(ledger, killedAtMs, `${statement} in ${database}`);
      primary.restart();
      const after = await cluster.settled();
      // A second attempt at the failover would have used up another epoch.
      assertEquals(after.epoch, epoch + 1);
    });
  }
});

// Rule R16: if only a node that may not be promoted has the newest WAL, another copies it from there first.
testUnderLoad("a failover fetches missing WAL from a standby whose catalog is locked", {}, async (scenario) => {
  const { cluster, before: { primary, epoch } } = scenario;
  const [locked, candidate] = await bothStandbys(cluster);
  // The tag makes the other standby the only one that may be promoted.
  const tagging = await primary.agent.client.request("PUT", `/v1/nodes/${locked.id}/tags`, { nofailover: true });
  assertEquals(tagging.kind, "ok");
  // The candidate misses 40 MB of WAL, and the lock that follows it.
  await freezeProcessByTitle(primary, new RegExp(`walsender ${roleName(candidate.id)} `));
  using session = await primary.connect();
  await session.query("select pg_logical_emit_message(true, 'test', repeat('x', 40 << 20))", LONG_STATEMENT_MS);
  await session.query("begin; lock table pg_authid; select pg_switch_wal()");
  await untilStatusMessage(cluster, locked, CATALOG_LOCKED);

  await primary.kill();

  const after = await cluster.untilWritable(epoch);
  assertEquals(after.primary, candidate);
  assertEquals(after.epoch, epoch + 1);
  primary.restart();
});

for (const size of [1, 3]) {
  testUnderLoad(
    `a ${size}-node cluster recovers from a power loss while a catalog is locked`,
    { size },
    async ({ cluster, before: { primary, epoch } }) => {
      using session = await primary.connect();
      // Switching the segment flushes the WAL record of the lock.
      await session.query("begin; lock table pg_authid, pg_attribute; select pg_switch_wal()");

      await Promise.all(cluster.nodes.map((node) => node.kill()));
      for (const node of cluster.nodes) node.restart();

      await cluster.untilWritable(epoch);
    },
  );
}

// Rule R6: with two database nodes and a witness, the primary commits alone while its standby is down.
testUnderLoad(
  "a commit that holds a catalog lock completes after the only standby dies",
  { size: 2, witness: true },
  async (scenario) => {
    const { cluster, before: { primary } } = scenario;
    const standby = present((await cluster.standbys())[0], "a standby");
    using session = await holdLock(primary, "reindex table pg_authid");
    await untilStatusMessage(cluster, primary, CATALOG_LOCKED);

    await standby.kill();

    // The commit waits until the agent, which cannot log in, has told the primary to go on without the standby.
    await session.query("commit");
    standby.restart();
    await assertNoFailover(scenario);
  },
);
