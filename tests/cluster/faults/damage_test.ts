import { assertEquals, assertMatch, assertNotEquals, assertNotMatch, assertStringIncludes } from "@std/assert";
import { parseLsn, sendSignal } from "../../../base/mod.ts";
import { docBlock } from "../../kits/docs/mod.ts";
import { until } from "../../kits/nodes/mod.ts";
import { killWithUnreplicatedWal } from "../../kits/postgres/fault_kit.ts";
import {
  bothStandbys,
  freezeTitled,
  testUnderLoad,
  untilFinding,
  untilTrouble,
  valueOn,
  walEndOf,
} from "../../kits/postgres/hardship_kit.ts";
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

/** Returns a position, after which so many more rows are acknowledged. */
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
    const frozen = Promise.all(standbys.map((node) => freezeTitled(node, /: startup/)));
    for (const node of cluster.nodes) node.restart();
    const pids = await frozen;
    await until(async () => await valueOn(primary, "select 1") === "1" || null, {
      what: "the old primary has recovered",
    });
    await untilFinding(cluster, /^(recovery|primary_healthy)$/);
    for (const pid of pids) sendSignal(pid, "SIGCONT");
    assertNotEquals((await cluster.opened(epoch)).primary, primary);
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
  "R38: if the only copy with all commits is down, the others wait for it and say what they have",
  {},
  async (scenario) => {
    const { cluster, before: { primary, epoch } } = scenario;
    const [behind, good] = await bothStandbys(cluster);
    await behind.kill();
    const lsn = await positionBeforeRows(scenario);
    await untilFlushedBeyond(cluster, lsn + 1024);
    await Promise.all([primary.kill(), good.kill()]);
    await damageWal(primary.dataDir, lsn);
    primary.restart();
    behind.restart();
    // Until the other standby has started, the finding names both.
    const text = await until(async () => {
      const text = await untilFinding(cluster, /^wal_lost$/);
      return text.includes(startNodeMessage(good.id)) ? text : null;
    }, { what: "only the good copy is missing" });
    assertStringIncludes(text, walPositionMessage(primary.id));
    assertStringIncludes(text, "pgraft ctl failover --allow-data-loss");
    await untilBlockShows(
      behind,
      docBlock("docs/runbooks/no-primary.md#diagnose"),
      new RegExp(startNodeMessage(good.id)),
    );
    good.restart();
    assertEquals((await cluster.opened(epoch)).primary, good);
    await untilBlockShowsRecovery(cluster, docBlock("docs/runbooks/no-primary.md#verify"));
  },
);

Deno.test("R38: a standby that has what its primary lost is kept, and can be made the primary", () =>
  withPgCluster({ flags: { "cluster-synchronous-mode": "off" }, settle: false }, async (cluster) => {
    const streaming = (): Promise<unknown> =>
      until(async () => {
        const { members } = await cluster.view();
        return members.filter(({ state }) => state === "streaming").length === 2 || null;
      }, { what: "both standbys stream" });
    await streaming();
    const { primary, epoch } = await cluster.opened();
    const [behind, good] = await bothStandbys(cluster);
    await behind.kill();
    await primary.query("create table sold (n int)");
    await primary.query("checkpoint");
    const lsn = await walEndOf(primary);
    await primary.query("insert into sold select generate_series(1, 1000)");
    const count = "select count(*) from sold";
    await until(async () => await valueOn(good, count) === "1000" || null, { what: "it has the rows" });
    await Promise.all([primary.kill(), good.kill()]);
    await damageWal(primary.dataDir, lsn);
    primary.restart();
    behind.restart();
    assertEquals(await valueOn((await cluster.opened(epoch)).primary, count), "0");
    good.restart();
    await untilTrouble(cluster, good, /may exist only here.*pgraft ctl node reinit/);
    assertEquals(await valueOn(good, count), "1000");
    assertEquals((await tryCtl(cluster, "health")).code, 1);
    assertMatch((await tryCtl(cluster, `failover ${good.id} --yes`)).err, /would discard all commits/);
    await runCtl(cluster, `failover ${good.id} --allow-data-loss --yes`);
    await streaming();
    assertEquals((await cluster.opened()).primary, good);
    assertEquals(await valueOn(good, count), "1000");
    assertMatch(await runCtl(cluster, "history"), /Possibly lost \(primary change at/);
  }));

for (const who of ["primary", "standby"]) {
  testUnderLoad(
    `R38: a ${who} whose disk is set back to an old snapshot costs no commit`,
    {},
    async ({ cluster, ledger, before }) => {
      const node = who === "primary" ? before.primary : (await bothStandbys(cluster))[0];
      const { directory } = node.agent;
      await node.kill();
      await new Deno.Command("cp", { args: ["-a", directory, `${directory}.snapshot`] }).output();
      node.restart();
      await cluster.settled();
      if ((await cluster.opened()).primary !== before.primary) {
        await runCtl(cluster, `switchover ${before.primary.id} --yes`);
      }
      await cluster.settled();
      await ledger.untilAcknowledged(50);
      await node.kill();
      await Deno.remove(directory, { recursive: true });
      await Deno.rename(`${directory}.snapshot`, directory);
      node.restart();
      await ledger.untilAcknowledged(10);
      await until(() => node.postmaster(), { what: "it runs again" });
    },
  );
}

testUnderLoad("R38: WAL that a failover discards is no loss, and no warning", {}, async (scenario) => {
  const { cluster, before: { primary, epoch } } = scenario;
  await killWithUnreplicatedWal(scenario, 3);
  await cluster.opened(epoch);
  primary.restart();
  await cluster.settled();
  const history = await runCtl(cluster, "history");
  assertMatch(history, /Unacknowledged WAL discarded/);
  assertNotMatch(history, /Possibly lost/);
  assertNotMatch(primary.agent.process().output(), /code=commits_possibly_lost/);
});
