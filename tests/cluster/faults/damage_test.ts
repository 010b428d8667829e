/**
 * Tests that WAL lost from a disk loses no acknowledged commit (rule R38 in docs/internals/rules.md). `damageWal()`
 * zeroes one sector of a dead node's WAL, so that its recovery ends there.
 *
 * Each cluster has three nodes. A node is PostgreSQL plus the pgraft process that manages it, its agent. `kill()` ends
 * both like a power loss, and `restart()` starts the agent again. An epoch is the term of one primary:
 * `untilWritable(epoch)` waits for the primary of a later one, and `settled()` until all standbys stream. A test under
 * load has clients insert rows throughout (`ledger`), and fails if an acknowledged row is lost. `before` is the primary
 * and the epoch at its start. `runCtl()` runs `pgraft ctl` and expects success, while `tryCtl()` returns any outcome.
 * `docBlock()` returns commands from a runbook, which the test runs. The steps of a test share its cluster, and run in
 * order until one fails.
 *
 * @module
 */
import { assertEquals, assertMatch, assertNotEquals, assertNotMatch, assertStringIncludes } from "@std/assert";
import { parseLsn, sendSignal } from "../../../base/mod.ts";
import { docBlock } from "../../kits/docs/mod.ts";
import { until } from "../../kits/nodes/mod.ts";
import { killWithUnreplicatedWal } from "../../kits/postgres/fault_kit.ts";
import {
  bothStandbys,
  freezeProcessByTitle,
  testUnderLoad,
  untilFinding,
  untilStatusMessage,
  valueOn,
  walEndOf,
} from "../../kits/postgres/fault_test_kit.ts";
import { runCtl, tryCtl } from "../../kits/postgres/live_ctl_kit.ts";
import type { PgCluster, PgNode } from "../../kits/postgres/mod.ts";
import type { FaultUnderLoad } from "../../kits/postgres/scenario_kit.ts";
import { damageWal } from "../../stand/machine.ts";
import { AGENT } from "../../wording/patterns/agent.ts";
import { testSteps, testStepsUnderLoad } from "../ordered_steps.ts";
import { untilBlockShows, untilBlockShowsRecovery } from "./runbooks.ts";

/** `damageWal()` zeroes the next whole sector of 512 bytes, which ends at most two sectors after the position. */
const DAMAGE_REACH_BYTES = 1024;

function walLostOn({ id }: PgNode): RegExp {
  return new RegExp(`Corruption \\(primary change at \\S+\\): The disk of node${id} has lost WAL`);
}

/** Returns a WAL position that is followed by acknowledged commits, so that damage there would lose them. */
async function positionBeforeRows({ ledger, before: { primary } }: FaultUnderLoad): Promise<number> {
  await primary.query("checkpoint");
  // The counts are arbitrary: a few rows between the checkpoint and the position, and more after it.
  await ledger.untilAcknowledged(5);
  const lsn = await walEndOf(primary);
  await ledger.untilAcknowledged(30);
  return lsn;
}

/** Waits until the cluster has recorded that a new primary needs WAL beyond `lsn`. */
async function untilFlushedBeyond(cluster: PgCluster, lsn: number): Promise<void> {
  await until(async () => {
    const { min_promotion_position: flushed } = await cluster.explain();
    return (parseLsn(flushed?.lsn ?? "") ?? 0) > lsn || null;
  }, { what: "the flushed position is committed" });
}

/** Kills all nodes without leaving two of them the time to fail over. */
async function killAllAtOnce({ nodes }: PgCluster): Promise<void> {
  for (const { agent } of nodes) sendSignal(agent.process().pid, "SIGSTOP");
  await Promise.all(nodes.map((node) => node.kill()));
}

/** Restarts all nodes, and holds back the standbys' recovery until the cluster has seen the old primary finish its. */
async function restartWithSlowStandbys(cluster: PgCluster, oldPrimary: PgNode): Promise<void> {
  const standbys = cluster.nodes.filter((node) => node !== oldPrimary);
  const freezing = Promise.all(standbys.map((node) => freezeProcessByTitle(node, /: startup/)));
  for (const node of cluster.nodes) node.restart();
  const startupPids = await freezing;
  await until(async () => await valueOn(oldPrimary, "select 1") === "1" || null, {
    what: "the old primary has recovered",
  });
  // A finding is the code with which the cluster explains its state.
  await untilFinding(cluster, /^(recovery|primary_healthy)$/);
  for (const pid of startupPids) sendSignal(pid, "SIGCONT");
}

testStepsUnderLoad("after a power loss with a bad sector in the primary's WAL", {}, async (scenario, step) => {
  const { cluster, before: { primary: damaged, epoch } } = scenario;
  const lsn = await positionBeforeRows(scenario);
  await killAllAtOnce(cluster);
  await damageWal(damaged.dataDir, lsn);

  await step("a standby is promoted, although the damaged node recovers first", async () => {
    await restartWithSlowStandbys(cluster, damaged);

    const { primary } = await cluster.untilWritable(epoch);
    assertNotEquals(primary.id, damaged.id);
    await cluster.settled();
  });

  await step("history reports the corruption", async () => {
    const history = await runCtl(cluster, "history");

    assertMatch(history, walLostOn(damaged));
  });

  await step("the damaged node is cloned, because its tables may be ahead of its WAL", () => {
    assertMatch(damaged.agent.process().output(), AGENT.cloned);
  });

  await step("the runbook's commands show the corruption and the recovery", async () => {
    await untilBlockShows(damaged, docBlock("docs/runbooks/disk-failures.md#wal-diagnose"), walLostOn(damaged));
    await untilBlockShowsRecovery(cluster, docBlock("docs/runbooks/disk-failures.md#wal-verify"));
  });
});

testStepsUnderLoad("while the only node with all commits is down", {}, async (scenario, step) => {
  const { cluster, before: { primary: damaged, epoch } } = scenario;
  const [behind, upToDate] = await bothStandbys(cluster);
  await behind.kill();
  const lsn = await positionBeforeRows(scenario);
  await untilFlushedBeyond(cluster, lsn + DAMAGE_REACH_BYTES);
  await Promise.all([damaged.kill(), upToDate.kill()]);
  await damageWal(damaged.dataDir, lsn);
  damaged.restart();
  behind.restart();
  const startUpToDateNode = `Start node${upToDate.id}`;

  await step("the cluster reports how much WAL it has, and both ways out", async () => {
    // Until the other standby has started, the finding asks to start both.
    const finding = await until(async () => {
      const text = await untilFinding(cluster, /^wal_lost$/);
      return text.includes(startUpToDateNode) ? text : null;
    }, { what: "only the up-to-date standby is missing" });

    assertStringIncludes(finding, `node${damaged.id} has WAL up to`);
    assertStringIncludes(finding, "pgraft ctl failover --allow-data-loss");
  });

  await step("the runbook's diagnosis asks to start that node", async () => {
    await untilBlockShows(behind, docBlock("docs/runbooks/no-primary.md#diagnose"), new RegExp(startUpToDateNode));
  });

  await step("the cluster waits, and promotes that node when it returns", async () => {
    upToDate.restart();

    const { primary } = await cluster.untilWritable(epoch);
    assertEquals(primary, upToDate);
    await untilBlockShowsRecovery(cluster, docBlock("docs/runbooks/no-primary.md#verify"));
  });
});

/** `settled()` would wait for synchronous standbys, so such a cluster uses `untilBothStream()`. */
const ASYNCHRONOUS = { flags: { "cluster-synchronous-mode": "off" }, settle: false };

function untilBothStream(cluster: PgCluster): Promise<void> {
  return until(async () => {
    const { members } = await cluster.view();
    assertEquals(members.filter(({ state }) => state === "streaming").length, 2);
  }, { what: "both standbys stream" });
}

function countSold(node: PgNode): Promise<string> {
  return valueOn(node, "select count(*) from sold");
}

/** Commits 1000 rows to the table `sold`, and waits for a standby to have them. Returns the position before them. */
async function replicateSoldRows(primary: PgNode, standby: PgNode): Promise<number> {
  await primary.query("create table sold (n int)");
  await primary.query("checkpoint");
  const lsn = await walEndOf(primary);
  await primary.query("insert into sold select generate_series(1, 1000)");
  await until(async () => await countSold(standby) === "1000" || null, { what: "the standby has the rows" });
  return lsn;
}

testSteps("when an asynchronous primary loses commits that one standby has", ASYNCHRONOUS, async (cluster, step) => {
  await untilBothStream(cluster);
  const { primary: damaged, epoch } = await cluster.untilWritable();
  const [behind, upToDate] = await bothStandbys(cluster);
  await behind.kill();
  const lsn = await replicateSoldRows(damaged, upToDate);
  await Promise.all([damaged.kill(), upToDate.kill()]);
  await damageWal(damaged.dataDir, lsn);

  await step("the cluster continues without them while that standby is down", async () => {
    damaged.restart();
    behind.restart();

    const { primary } = await cluster.untilWritable(epoch);
    // The table was created before the damaged position, and its 1000 rows after it.
    assertEquals(await countSold(primary), "0");
  });

  await step("the standby keeps them when it returns", async () => {
    upToDate.restart();

    await untilStatusMessage(cluster, upToDate, /may exist only here.*pgraft ctl node reinit/);
    assertEquals(await countSold(upToDate), "1000");
  });

  await step("health fails", async () => {
    const { code } = await tryCtl(cluster, "health");

    assertEquals(code, 1);
  });

  await step("a plain failover to the standby is rejected", async () => {
    const { err } = await tryCtl(cluster, `failover ${upToDate.id} --yes`);

    assertMatch(err, /would discard all commits/);
  });

  await step("a failover with --allow-data-loss brings the commits back", async () => {
    await runCtl(cluster, `failover ${upToDate.id} --allow-data-loss --yes`);
    await untilBothStream(cluster);

    const { primary } = await cluster.untilWritable();
    assertEquals(primary, upToDate);
    assertEquals(await countSold(upToDate), "1000");
  });

  await step("history reports a possible loss", async () => {
    const history = await runCtl(cluster, "history");

    assertMatch(history, /Possibly lost \(primary change at/);
  });
});

/** Copies a node's whole directory while it is down. A failover that this causes is undone. Returns the copy. */
async function takeSnapshot({ cluster, before }: FaultUnderLoad, node: PgNode): Promise<string> {
  const snapshot = `${node.agent.directory}.snapshot`;
  await node.kill();
  await new Deno.Command("cp", { args: ["-a", node.agent.directory, snapshot] }).output();
  node.restart();
  await cluster.settled();
  const { primary } = await cluster.untilWritable();
  if (primary !== before.primary) await runCtl(cluster, `switchover ${before.primary.id} --yes`);
  await cluster.settled();
  return snapshot;
}

/** Kills a node, and starts it again from a snapshot. */
async function revertTo(snapshot: string, node: PgNode): Promise<void> {
  await node.kill();
  await Deno.remove(node.agent.directory, { recursive: true });
  await Deno.rename(snapshot, node.agent.directory);
  node.restart();
}

/** Both counts are arbitrary. The first rows are those that the reverted disk lacks. */
const ROWS_AFTER_SNAPSHOT = 50;
const ROWS_AFTER_REVERT = 10;

testUnderLoad("reverting the primary's disk to an old snapshot loses no commit", {}, async (scenario) => {
  const { ledger, before: { primary } } = scenario;
  const snapshot = await takeSnapshot(scenario, primary);
  await ledger.untilAcknowledged(ROWS_AFTER_SNAPSHOT);

  await revertTo(snapshot, primary);

  await ledger.untilAcknowledged(ROWS_AFTER_REVERT);
  await until(() => primary.postmaster(), { what: "PostgreSQL runs again" });
});

testUnderLoad("reverting a standby's disk to an old snapshot loses no commit", {}, async (scenario) => {
  const { cluster, ledger } = scenario;
  const [standby] = await bothStandbys(cluster);
  const snapshot = await takeSnapshot(scenario, standby);
  await ledger.untilAcknowledged(ROWS_AFTER_SNAPSHOT);

  await revertTo(snapshot, standby);

  await ledger.untilAcknowledged(ROWS_AFTER_REVERT);
  await until(() => standby.postmaster(), { what: "PostgreSQL runs again" });
});

testUnderLoad("unacknowledged WAL that a failover discards is not reported as data loss", {}, async (scenario) => {
  const { cluster, before: { primary, epoch } } = scenario;
  const unreplicatedCommits = 3;

  await killWithUnreplicatedWal(scenario, unreplicatedCommits);
  await cluster.untilWritable(epoch);
  primary.restart();
  await cluster.settled();

  const history = await runCtl(cluster, "history");
  assertMatch(history, /Unacknowledged WAL discarded/);
  assertNotMatch(history, /Possibly lost/);
  assertNotMatch(primary.agent.process().output(), /code=commits_possibly_lost/);
});
