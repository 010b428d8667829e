/**
 * Scenarios for `failover_test.ts`, in which a server comes back after a failover, or an operator interferes with it.
 * They run in order on one three-node cluster, and each name completes "no acknowledged row is lost when".
 *
 * Each scenario runs while clients insert rows (`ledger`), and fails if an acknowledged row is lost. `before` is the
 * primary and the epoch at its start. A node is PostgreSQL plus the pgraft process that manages it, its agent. `kill()`
 * ends both like a power loss, and `restart()` starts the agent again. An epoch is the term of one primary, and
 * `settled()` waits until all standbys stream. `killWithUnreplicatedWal()` makes the primary diverge: it commits rows
 * that reach no standby, and is killed.
 *
 * @module
 */
import { assert, assertEquals, assertGreater, assertGreaterOrEqual, assertMatch, assertNotEquals } from "@std/assert";
import { present } from "../../../base/mod.ts";
import { findBinaries } from "../../../pg/instance/mod.ts";
import { runAsNodeUser, until } from "../../kits/nodes/mod.ts";
import { killWithUnreplicatedWal, startByHand, untilLogged } from "../../kits/postgres/fault_kit.ts";
import { connectPostgres, type PgCluster, type PgNode } from "../../kits/postgres/mod.ts";
import { type PgTestScenario, ROWS, untilFailedOver } from "../../kits/postgres/scenario_kit.ts";
import { findProgram } from "../../kits/programs.ts";
import { AGENT } from "../../wording/patterns/agent.ts";

/** How many commits the old primary makes that reach no standby. */
const UNREPLICATED_COMMITS = 20;

/** Asserts that a node's log shows a rewind, or a clone if this installation has no pg_rewind. */
async function assertWasRewound({ agent }: PgNode): Promise<void> {
  const { hasRewind } = await findBinaries(null);
  assertMatch(agent.process().output(), hasRewind ? /node ?\d+ code=rewind_completed/ : AGENT.clonedFromNode);
}

/** Asserts that the newest record of the failover history accounts for the unreplicated commits. */
async function assertHistoryRecordsDiscardedWal(cluster: PgCluster, oldPrimary: PgNode): Promise<void> {
  const [record] = await cluster.history();
  const discarded = record?.discarded_wal.find(({ id }) => id === oldPrimary.id);
  assert(discarded, "The record lacks the old primary");
  assertGreaterOrEqual(discarded.commits ?? 0, UNREPLICATED_COMMITS);
  assertGreater(discarded.bytes ?? 0, 0);
  assertEquals(discarded.may_be_acknowledged, false);
  // All nodes were down, so none can say when writes stopped.
  assertEquals(record?.downtime_ms, null);
}

async function assertLacksUnreplicatedRows(node: PgNode): Promise<void> {
  // killWithUnreplicatedWal() inserts its rows as writer 0.
  const { rows } = await node.query("select count(*) from ledger where writer = 0");
  assertEquals(rows, [["0"]]);
}

async function showSynchronousStandbyNames(node: PgNode): Promise<string | null> {
  const { rows } = await node.queryLocally("show synchronous_standby_names");
  return rows[0]?.[0] ?? null;
}

/** Waits until a server has started, and returns the error that a client then gets. */
function untilClientError(node: PgNode): Promise<string> {
  return until(async () => {
    const outcome = await node.query("select 1").then(() => "it lets clients in", String);
    return /starting up|not yet accepting/.test(outcome) ? null : outcome;
  }, { what: "the server answers clients" });
}

async function assertIsInRecovery({ port }: PgNode, socketDir: string): Promise<void> {
  using session = await connectPostgres({ address: { socket: `${socketDir}/.s.PGSQL.${port}` } });
  const { rows } = await session.query("select pg_is_in_recovery()");
  assertEquals(rows, [["t"]]);
}

/** Servers that come back, or that somebody starts or promotes by hand. */
export const REJOIN_SCENARIOS: readonly PgTestScenario[] = [
  ["a diverged old primary rejoins by discarding its unreplicated commits", async (scenario) => {
    const { cluster, before: { primary: oldPrimary } } = scenario;
    await killWithUnreplicatedWal(scenario, UNREPLICATED_COMMITS);
    const { primary: newPrimary } = await untilFailedOver(scenario);
    assertNotEquals(newPrimary.id, oldPrimary.id);

    oldPrimary.restart();
    await cluster.settled();

    await assertWasRewound(oldPrimary);
    await assertHistoryRecordsDiscardedWal(cluster, oldPrimary);
    await assertLacksUnreplicatedRows(newPrimary);
  }],
  // A new primary accepts clients only after a standby has confirmed a commit, so the rewind cannot wait for that.
  ["a new primary's only standby must first be rewound (T17)", async (scenario) => {
    const { primary: diverged } = scenario.before;
    await killWithUnreplicatedWal(scenario, UNREPLICATED_COMMITS);
    const second = await untilFailedOver(scenario);

    await second.primary.kill();
    diverged.restart();

    await untilFailedOver({ ...scenario, before: second });
    second.primary.restart();
  }],
  ["a standby that an operator promotes is turned back into a standby", async ({ cluster, before }) => {
    const standby = present((await cluster.standbys())[0], "a standby");

    await runAsNodeUser(findProgram("pg_ctl"), "promote", "-D", standby.dataDir, "--no-wait");

    await untilLogged(standby, /code=postgres_stopping .*is the primary/);
    const after = await cluster.settled();
    assertEquals(after.primary.id, before.primary.id);
    assertEquals(after.epoch, before.epoch);
  }],
  ["the agent reverts a superuser's change of synchronous_standby_names", async ({ cluster, ledger, before }) => {
    const { primary } = before;
    const original = await showSynchronousStandbyNames(primary);

    await primary.queryLocally("alter system set synchronous_standby_names = ''");
    await primary.queryLocally("select pg_reload_conf()");

    await untilLogged(primary, /code=parameter_change_reverted parameter=synchronous_standby_names actual=""/);
    await until(async () => assertEquals(await showSynchronousStandbyNames(primary), original), {
      what: "the setting is restored",
    });
    await ledger.untilAcknowledged(ROWS);
    await cluster.settled();
  }],
  ["an old primary that is started by hand comes up as a standby that rejects clients", async (scenario) => {
    const { primary: oldPrimary } = scenario.before;
    await oldPrimary.kill();
    await untilFailedOver(scenario);

    const socketDir = await startByHand(oldPrimary);

    assertMatch(await untilClientError(oldPrimary), /no pg_hba.conf entry/);
    await assertIsInRecovery(oldPrimary, socketDir);
    oldPrimary.restart();
  }],
];
