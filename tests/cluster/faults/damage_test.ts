/**
 * Tests that WAL lost from a disk loses no acknowledged commit. `testUnderLoad()` writes to a ledger table throughout,
 * and checks afterwards that every acknowledged row exists.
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
import { type PgCluster, withPgCluster } from "../../kits/postgres/mod.ts";
import type { FaultUnderLoad } from "../../kits/postgres/scenario_kit.ts";
import { damageWal } from "../../stand/machine.ts";
import { AGENT } from "../../wording/patterns/agent.ts";
import { untilBlockShows, untilBlockShowsRecovery } from "./runbooks.ts";

const startNodeMessage = (nodeId: number): string => `Start node${nodeId}`;
const walLostMessage = (nodeId: number): RegExp =>
  new RegExp(`Corruption \\(primary change at \\S+\\): The disk of node${nodeId} has lost WAL`);
const walPositionMessage = (nodeId: number): string => `node${nodeId} has WAL up to`;

/** Returns a WAL position that is followed by acknowledged commits, so that damage there would lose them. */
async function positionBeforeRows({ ledger, before: { primary } }: FaultUnderLoad): Promise<number> {
  await primary.query("checkpoint");
  await ledger.untilAcknowledged(5);
  const lsn = await walEndOf(primary);
  await ledger.untilAcknowledged(30);
  return lsn;
}

async function untilFlushedBeyond(cluster: PgCluster, lsn: number): Promise<void> {
  await until(async () => {
    const { min_promotion_position: flushed } = await cluster.explain();
    return (parseLsn(flushed?.lsn ?? "") ?? 0) > lsn || null;
  }, { what: "the flushed position is committed" });
}

testUnderLoad(
  "R38: a bad sector in the primary's WAL loses nothing, although the standbys are slow to start",
  {},
  async (scenario) => {
    const { cluster, before: { primary, epoch } } = scenario;
    const standbys = await cluster.standbys();
    const lsn = await positionBeforeRows(scenario);

    // The kills come one after the other, and two survivors would fail over meanwhile.
    for (const { agent } of cluster.nodes) sendSignal(agent.process().pid, "SIGSTOP");
    await Promise.all(cluster.nodes.map((node) => node.kill()));
    await damageWal(primary.dataDir, lsn);

    // The standbys' startup processes are frozen, so that the damaged primary finishes its recovery first.
    const frozen = Promise.all(standbys.map((node) => freezeProcessByTitle(node, /: startup/)));
    for (const node of cluster.nodes) node.restart();
    const pids = await frozen;
    await until(async () => await valueOn(primary, "select 1") === "1" || null, {
      what: "the old primary has recovered",
    });
    await untilFinding(cluster, /^(recovery|primary_healthy)$/);

    for (const pid of pids) sendSignal(pid, "SIGCONT");

    assertNotEquals((await cluster.untilWritable(epoch)).primary, primary);
    await cluster.settled();
    assertMatch(
      await runCtl(cluster, "history"),
      walLostMessage(primary.id),
    );
    // Its tables may have changes that its WAL no longer describes.
    assertMatch(primary.agent.process().output(), AGENT.cloned);

    await untilBlockShows(
      primary,
      docBlock("docs/runbooks/disk-failures.md#wal-diagnose"),
      walLostMessage(primary.id),
    );
    await untilBlockShowsRecovery(cluster, docBlock("docs/runbooks/disk-failures.md#wal-verify"));
  },
);

testUnderLoad(
  "R38: the cluster waits for the only node with all commits, and reports how much WAL the others have",
  {},
  async (scenario) => {
    const { cluster, before: { primary, epoch } } = scenario;
    const [behind, current] = await bothStandbys(cluster);
    await behind.kill();
    const lsn = await positionBeforeRows(scenario);
    await untilFlushedBeyond(cluster, lsn + 1024);

    await Promise.all([primary.kill(), current.kill()]);
    await damageWal(primary.dataDir, lsn);
    primary.restart();
    behind.restart();

    // Until the other standby has started, the finding names both.
    const text = await until(async () => {
      const text = await untilFinding(cluster, /^wal_lost$/);
      return text.includes(startNodeMessage(current.id)) ? text : null;
    }, { what: "only the up-to-date standby is missing" });
    assertStringIncludes(text, walPositionMessage(primary.id));
    assertStringIncludes(text, "pgraft ctl failover --allow-data-loss");
    await untilBlockShows(
      behind,
      docBlock("docs/runbooks/no-primary.md#diagnose"),
      new RegExp(startNodeMessage(current.id)),
    );

    current.restart();
    assertEquals((await cluster.untilWritable(epoch)).primary, current);
    await untilBlockShowsRecovery(cluster, docBlock("docs/runbooks/no-primary.md#verify"));
  },
);

Deno.test("R38: a standby that has commits which its primary lost is preserved, and can be promoted", () =>
  withPgCluster({ flags: { "cluster-synchronous-mode": "off" }, settle: false }, async (cluster) => {
    const untilBothStream = (): Promise<unknown> =>
      until(async () => {
        const { members } = await cluster.view();
        return members.filter(({ state }) => state === "streaming").length === 2 || null;
      }, { what: "both standbys stream" });
    await untilBothStream();
    const { primary, epoch } = await cluster.untilWritable();
    const [behind, current] = await bothStandbys(cluster);
    await behind.kill();

    await primary.query("create table sold (n int)");
    await primary.query("checkpoint");
    const lsn = await walEndOf(primary);
    await primary.query("insert into sold select generate_series(1, 1000)");
    const count = "select count(*) from sold";
    await until(async () => await valueOn(current, count) === "1000" || null, { what: "the standby has the rows" });
    await Promise.all([primary.kill(), current.kill()]);

    // The primary loses the rows, and the only other node that has them stays down.
    await damageWal(primary.dataDir, lsn);
    primary.restart();
    behind.restart();
    assertEquals(await valueOn((await cluster.untilWritable(epoch)).primary, count), "0");

    current.restart();
    await untilStatusMessage(cluster, current, /may exist only here.*pgraft ctl node reinit/);
    assertEquals(await valueOn(current, count), "1000");
    assertEquals((await tryCtl(cluster, "health")).code, 1);

    assertMatch((await tryCtl(cluster, `failover ${current.id} --yes`)).err, /would discard all commits/);
    await runCtl(cluster, `failover ${current.id} --allow-data-loss --yes`);
    await untilBothStream();

    assertEquals((await cluster.untilWritable()).primary, current);
    assertEquals(await valueOn(current, count), "1000");
    assertMatch(await runCtl(cluster, "history"), /Possibly lost \(primary change at/);
  }));

for (const role of ["primary", "standby"]) {
  testUnderLoad(
    `R38: reverting the disk of a ${role} to an old snapshot loses no commit`,
    {},
    async ({ cluster, ledger, before }) => {
      const node = role === "primary" ? before.primary : (await bothStandbys(cluster))[0];
      const { directory } = node.agent;

      await node.kill();
      await new Deno.Command("cp", { args: ["-a", directory, `${directory}.snapshot`] }).output();
      node.restart();
      await cluster.settled();

      // The restart may have caused a failover. The node gets its role back before it is reverted.
      if ((await cluster.untilWritable()).primary !== before.primary) {
        await runCtl(cluster, `switchover ${before.primary.id} --yes`);
      }
      await cluster.settled();
      await ledger.untilAcknowledged(50);

      await node.kill();
      await Deno.remove(directory, { recursive: true });
      await Deno.rename(`${directory}.snapshot`, directory);
      node.restart();

      await ledger.untilAcknowledged(10);
      await until(() => node.postmaster(), { what: "PostgreSQL runs again" });
    },
  );
}

testUnderLoad("R38: unacknowledged WAL that a failover discards is not reported as data loss", {}, async (scenario) => {
  const { cluster, before: { primary, epoch } } = scenario;

  await killWithUnreplicatedWal(scenario, 3);
  await cluster.untilWritable(epoch);
  primary.restart();
  await cluster.settled();

  const history = await runCtl(cluster, "history");
  assertMatch(history, /Unacknowledged WAL discarded/);
  assertNotMatch(history, /Possibly lost/);
  assertNotMatch(primary.agent.process().output(), /code=commits_possibly_lost/);
});
