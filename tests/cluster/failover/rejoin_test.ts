/**
 * Tests nodes that rejoin by a rewind (pg_rewind) or a clone (a new copy of the data directory).
 *
 * A cluster has three nodes unless `size` says otherwise. A witness is an extra node that only votes in Raft. A node is
 * PostgreSQL plus the pgraft process that manages it, its agent. `kill()` ends both like a power loss, and `restart()`
 * starts the agent again. An epoch is the term of one primary: `untilWritable(epoch)` waits for the primary of a later
 * one, and `settled()` until all standbys stream. The steps of a test share its cluster, and run in order until one
 * fails. Each scenario runs while clients insert rows (`ledger`), and fails if an acknowledged row is lost. `before` is
 * the primary and the epoch at its start.
 *
 * @module
 */
import { assert, assertEquals, assertGreater, assertMatch } from "@std/assert";
import { endOf, pathExists, pause, present, Scope, sendSignal, systemClock } from "../../../base/mod.ts";
import { type NodeClientResult, until } from "../../kits/nodes/mod.ts";
import { killWithUnreplicatedWal, untilLogged } from "../../kits/postgres/fault_kit.ts";
import { testUnderLoad, untilStatusMessage } from "../../kits/postgres/fault_test_kit.ts";
import {
  commandLineOf,
  connectPostgres,
  type PgCluster,
  type PgClusterOptions,
  type PgNode,
  processesNaming,
  type WireAddress,
  withPgCluster,
} from "../../kits/postgres/mod.ts";
import {
  CHANGE_TIMEOUT_MS,
  type PgTestScenario,
  ROWS,
  runScenarios,
  untilFailedOver,
} from "../../kits/postgres/scenario_kit.ts";
import { AGENT } from "../../wording/patterns/agent.ts";
import { testSteps } from "../ordered_steps.ts";

/** Enough data to make a rewind take a while. */
const CREATE_LARGE_TABLE = "create table much as select n, repeat('x', 500) as text from generate_series(1, 200000) n";
const UPDATE_LARGE_TABLE = "update much set text = repeat('y', 500)";
const CREATE_TIMEOUT_MS = 60_000;

/** Returns the PID of a node's pg_rewind, or null. Ignores dry runs. */
function rewindPidOf({ dataDir }: PgNode): number | null {
  return processesNaming(dataDir).find((pid) => {
    const commandLine = commandLineOf(pid);
    return /pg_rewind /.test(commandLine) && !commandLine.includes("--dry-run");
  }) ?? null;
}

/** Kills a node, and deletes its data directory. */
async function killAndWipe(node: PgNode): Promise<void> {
  await node.kill();
  await Deno.remove(node.dataDir, { recursive: true });
}

async function firstStandby(cluster: PgCluster): Promise<PgNode> {
  return present((await cluster.standbys())[0], "a standby");
}

/** Waits until files appear in the directory in which a clone is built. */
async function untilCloneBegins({ dataDir }: PgNode): Promise<void> {
  await until(async () => (await Deno.stat(`${dataDir}.pgraft-new/base`)).isDirectory || null, {
    what: "the clone has begun",
  });
}

/** Writes WAL, 20 MB at a time, until the primary gives up what it keeps for a standby. */
async function writeWalUntilSlotIsInvalidated(primary: PgNode, standby: PgNode): Promise<void> {
  const writeWal = "select pg_logical_emit_message(false, 'x', repeat('x', 1000000)) from generate_series(1, 20)";
  await until(async () => {
    await primary.query(`${writeWal}; checkpoint`, 30_000);
    const { rows } = await primary.query(
      `select restart_lsn is null from pg_replication_slots where slot_name = 'pgraft_${standby.id}'`,
    );
    return rows[0]?.[0] === "t" || null;
  }, { what: "the standby's slot is invalidated", timeoutMs: 120_000 });
}

/** Defines a test whose steps are scenarios. */
function testScenarios(name: string, options: PgClusterOptions, scenarios: readonly PgTestScenario[]): void {
  Deno.test(name, (t) => withPgCluster(options, (cluster) => runScenarios(t, cluster, scenarios)));
}

testScenarios("a failover succeeds when", {}, [
  // Rule R29 in docs/internals/rules.md: waiting for a dead source must not hold up the next promotion.
  ["the primary freezes while a standby is cloned from it", async (scenario) => {
    const { cluster, before: { primary } } = scenario;
    const standby = await firstStandby(cluster);
    await primary.query(CREATE_LARGE_TABLE, CREATE_TIMEOUT_MS);
    await killAndWipe(standby);
    standby.restart();
    await untilCloneBegins(standby);

    primary.freeze();

    await untilFailedOver(scenario).finally(() => primary.thaw());
  }],
]);

testScenarios("a node is cloned when", {}, [
  ["its rewind was killed midway", async (scenario) => {
    const { primary: oldPrimary } = scenario.before;
    await oldPrimary.query(CREATE_LARGE_TABLE, CREATE_TIMEOUT_MS);
    const unreplicatedCommits = 1;
    await killWithUnreplicatedWal(scenario, unreplicatedCommits, UPDATE_LARGE_TABLE);
    await untilFailedOver(scenario);
    oldPrimary.restart();
    const rewindPid = await until(() => rewindPidOf(oldPrimary), { what: "a rewind is under way", timeoutMs: 60_000 });

    await oldPrimary.killAgent();
    sendSignal(rewindPid, "SIGKILL");
    // The agent creates this file for the duration of a rewind, and clones if it finds it at its start.
    assert(await pathExists(`${oldPrimary.dataDir}.rewinding`), "The rewind finished before it was killed");
    oldPrimary.restart();

    await untilLogged(oldPrimary, AGENT.clonedFromNode);
  }],
  ["it was a standby, and returns without its data directory", async ({ cluster }) => {
    const standby = await firstStandby(cluster);
    await killAndWipe(standby);

    standby.restart();

    await untilLogged(standby, AGENT.clonedFromNode);
  }],
  ["it was the primary, and returns without its data directory", async (scenario) => {
    const { primary: oldPrimary } = scenario.before;
    await killAndWipe(oldPrimary);
    await untilFailedOver(scenario);

    oldPrimary.restart();

    await untilLogged(oldPrimary, AGENT.clonedFromNode);
  }],
]);

const KEEP_LITTLE_WAL = {
  parameters: { max_slot_wal_keep_size: "32MB", max_wal_size: "64MB", min_wal_size: "32MB", wal_keep_size: "0" },
};

testScenarios("in a cluster that keeps little WAL", KEEP_LITTLE_WAL, [
  ["a standby is cloned when it returns after its WAL was removed", async ({ cluster, before: { primary } }) => {
    const standby = await firstStandby(cluster);
    await standby.kill();
    await writeWalUntilSlotIsInvalidated(primary, standby);

    standby.restart();

    await untilLogged(standby, AGENT.clonedFromNode);
    await cluster.settled();
  }],
]);

// Rule R21: commits that wait for a standby keep their connection slots and locks, which its rewind or clone needs.

const FEW_CONNECTIONS = { parameters: { max_connections: "30" } };
const IMPATIENT_TIMEOUT_MS = 100;
const DEADLOCK_TIMEOUT_MS = 120_000;

/** Inserts rows like an application that gives up on a slow commit, and tries again on a new connection. */
async function insertImpatiently(address: WireAddress, signal: AbortSignal): Promise<void> {
  const insert = async (): Promise<void> => {
    using session = await connectPostgres({ address });
    await session.query("insert into attempts default values", IMPATIENT_TIMEOUT_MS);
  };
  while (!signal.aborted) await insert().catch(() => pause(systemClock(), IMPATIENT_TIMEOUT_MS, signal));
}

/** Crashes a node's PostgreSQL so that it cannot start again. Its agent keeps voting. */
async function crashWithUnreadableData(cluster: PgCluster, node: PgNode): Promise<void> {
  node.freeze();
  for (const pid of node.processes()) sendSignal(pid, "SIGKILL");
  await node.stopped();
  await Deno.chmod(node.dataDir, 0o000);
  node.thaw();
  await untilStatusMessage(cluster, node, /./);
}

const APPLICATIONS: Readonly<Record<string, (cluster: PgCluster, primary: PgNode) => WireAddress>> = {
  "an ordinary role": (cluster, primary) => present(cluster.hosts()[cluster.nodes.indexOf(primary)], "its address"),
  "a superuser": (_cluster, { port }) => ({ host: "127.0.0.1", port }),
};

for (const [role, addressOf] of Object.entries(APPLICATIONS)) {
  const name = `a former primary rejoins although the commits of ${role} wait for it in all connection slots`;
  testUnderLoad(name, FEW_CONNECTIONS, async (scenario) => {
    const { cluster, ledger, before: { primary: oldPrimary } } = scenario;
    await oldPrimary.query("create table attempts (); grant insert on attempts to public");
    await killWithUnreplicatedWal(scenario, 1);
    const { primary, epoch } = await untilFailedOver(scenario);
    const standby = present(cluster.nodes.find((node) => node !== primary && node !== oldPrimary), "the standby");
    await crashWithUnreadableData(cluster, standby);
    await using application = new Scope();
    application.spawn((signal) => insertImpatiently(addressOf(cluster, primary), signal));
    await until(async () => assertMatch((await cluster.view()).service?.text ?? "", /all connection slots/), {
      what: "the primary is full",
    });

    oldPrimary.restart();

    await ledger.untilAcknowledged(ROWS, DEADLOCK_TIMEOUT_MS);
    await Deno.chmod(standby.dataDir, 0o700);
    assertEquals(await cluster.settled(), { primary, epoch });
  });
}

const STRICT_PAIR = { size: 2, witness: true, flags: { "cluster-synchronous-mode": "strict" } };

const CATALOG_LOCKS: Readonly<Record<string, string>> = {
  // The clone succeeds, but the primary cannot say whether it has caught up.
  "the agent's queries": "reindex table pg_authid",
  "the clone's login": "create table locked (); lock table pg_authid",
};

for (const [blocked, statement] of Object.entries(CATALOG_LOCKS)) {
  const name = `a wiped standby rejoins although a commit waits for it with a lock that blocks ${blocked}`;
  testUnderLoad(name, STRICT_PAIR, async ({ cluster, ledger, before }) => {
    const standby = await firstStandby(cluster);
    using session = await before.primary.connect();
    await session.query(`begin; ${statement}`);
    await killAndWipe(standby);
    // It is either confirmed or terminated.
    const commit = endOf(session.query("commit", DEADLOCK_TIMEOUT_MS));

    standby.restart();

    await ledger.untilAcknowledged(ROWS, DEADLOCK_TIMEOUT_MS);
    await commit;
    assertEquals(await cluster.settled(), before);
  });
}

/** Leaves the primary dead with one row in the table `ledger`, and the only standby running without that row. */
async function killPrimaryAfterLoneCommit(cluster: PgCluster, primary: PgNode, standby: PgNode): Promise<void> {
  await standby.kill();
  await until(async () => (await cluster.view()).sync?.degraded || null, { what: "the cluster is degraded" });
  await primary.query("insert into ledger values (0, 0)", 30_000);
  await primary.kill();
  standby.restart();
}

/** Whether the API has decided on a request. Status 0 means no response, and 503 that it cannot decide yet. */
function isDecided({ status }: NodeClientResult<unknown>): boolean {
  return status !== 0 && status !== 503;
}

testSteps("a failover to a standby that lacks a commit", { size: 2, witness: true }, async (cluster, step) => {
  const { primary: oldPrimary, epoch } = await cluster.settled();
  const standby = await firstStandby(cluster);
  await killPrimaryAfterLoneCommit(cluster, oldPrimary, standby);
  // The witness becomes the Raft leader, because its log is the newest.
  const leader = await cluster.cluster.leader();
  const failOver = (body: { allow_data_loss: boolean }): Promise<NodeClientResult<unknown>> =>
    leader.client.request("POST", "/v1/failover", body, { timeoutMs: CHANGE_TIMEOUT_MS });

  await step("is rejected without allow_data_loss", async () => {
    const response = await until(async () => {
      const attempt = await failOver({ allow_data_loss: false });
      return isDecided(attempt) ? attempt : null;
    }, { what: "the failover is answered" });

    assert(response.kind !== "ok");
    assertMatch(response.detail, /could be lost/);
  });

  await step("promotes the standby with allow_data_loss", async () => {
    const response = await failOver({ allow_data_loss: true });

    assertEquals(response.kind, "ok", JSON.stringify(response));
    const { primary } = await cluster.untilWritable(epoch);
    assertEquals(primary.id, standby.id);
  });

  await step("is recorded as forced, with the replication rules that it overrode", async () => {
    const record = present((await cluster.history())[0], "the newest record");

    assertEquals(record.kind, "forced");
    // These rules say which nodes may have acknowledged commits: here the old primary, on its own.
    assertGreater(record.overridden_sync_rules.length, 0);
  });

  await step("discards the commit on the old primary too, once that rejoins", async () => {
    oldPrimary.restart();
    await cluster.settled();

    for (const node of cluster.nodes) {
      const { rows } = await until(() => node.query("select count(*) from ledger"), {
        what: `node ${node.id} accepts connections`,
      });
      // The old primary's lone commit was the only row of this table.
      assertEquals(rows, [["0"]]);
    }
  });
});
