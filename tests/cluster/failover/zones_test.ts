import { assertEquals, assertMatch } from "@std/assert";
import { docBlock } from "../../kits/docs/mod.ts";
import { runBesideNode } from "../../kits/docs/shell_kit.ts";
import { until } from "../../kits/nodes/mod.ts";
import { runCtl, tryCtl } from "../../kits/postgres/live_ctl_kit.ts";
import {
  CHANGE_TIMEOUT_MS,
  ROWS,
  stepsUnderLoad,
  testOnCluster,
  untilFailedOver,
} from "../../kits/postgres/scenario_kit.ts";

function zoneOf(id: number): string {
  return id <= 2 ? "a" : "b";
}

testOnCluster("two zones of two and a witness", {
  size: 4,
  witness: true,
  flags: { "node-zone": "c" },
  flagsOf: (id) => ({ "node-zone": zoneOf(id) }),
}, [
  ["status says what is missing, and what would break survive=zone is refused", async (cluster) => {
    assertMatch(await runCtl(cluster, "status"), /Does not survive.*survive=zone/);
    await runBesideNode(cluster.node(1).agent, docBlock("docs/operate/zones-and-regions.md#survive"));
    await cluster.settled();
    assertMatch(await runCtl(cluster, "status"), /Survives the loss of any one zone/);
    assertMatch((await tryCtl(cluster, "node remove 5 --yes")).err, /2 of the 4 votes. Add a witness/);
    assertMatch((await tryCtl(cluster, "config set synchronous_mode=off --yes")).err, /would not survive/);
    assertMatch((await tryCtl(cluster, "config set preferred_zone=c --yes")).err, /Zone c has no database node/);
  }],
  ...stepsUnderLoad([["writes go on without the other zone, and status says so", async ({ cluster, ledger }) => {
    const lost = [3, 4].map(cluster.node);
    for (const node of lost) node.freeze();
    await until(async () => /commits are stored in only one zone/.test((await tryCtl(cluster, "status")).out) || null, {
      what: "it is shown",
      timeoutMs: CHANGE_TIMEOUT_MS,
    });
    await ledger.untilAcknowledged(ROWS);
    for (const node of lost) node.thaw();
  }], ["no row is lost with the primary's zone, which gets the primary back if it is preferred", async (scenario) => {
    const { cluster } = scenario;
    await runBesideNode(cluster.node(1).agent, docBlock("docs/operate/zones-and-regions.md#prefer"));
    const lost = [1, 2].map(cluster.node);
    await Promise.all(lost.map((node) => node.kill()));
    const { epoch } = await untilFailedOver(scenario);
    for (const node of lost) node.restart();
    assertEquals(zoneOf((await cluster.opened(epoch)).primary.id), "a");
    assertEquals((await cluster.history())[0]?.kind, "switchover");
  }]], "light"),
  ["mode strict acknowledges a commit only when the other zone is back", async (cluster) => {
    const { primary } = await cluster.settled();
    await runCtl(cluster, "config set synchronous_mode=strict --yes");
    const lost = [3, 4].map(cluster.node);
    await Promise.all(lost.map((node) => node.kill()));
    let isAcknowledged = false;
    await Promise.all([
      primary.query("create table waited ()").then(() => isAcknowledged = true),
      until(async () => /clients cannot write|not writable/i.test((await tryCtl(cluster, "status")).out) || null, {
        what: "it is shown",
      })
        .then(() => {
          assertEquals(isAcknowledged, false);
          for (const node of lost) node.restart();
        }),
    ]);
    await runCtl(cluster, "config set synchronous_mode=quorum --yes");
    await cluster.settled();
  }],
  ["a rollback of the settings ends the preference", async (cluster) => {
    assertMatch(await runCtl(cluster, "config show"), /preferred_zone/);
    await runCtl(cluster, "config rollback 1");
    assertEquals(/preferred_zone/.test(await runCtl(cluster, "config show")), false);
  }],
]);
