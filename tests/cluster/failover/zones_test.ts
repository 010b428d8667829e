/**
 * Tests `survive = zone` with two database nodes in each of the zones a and b, and a witness (node 5) in zone c. The
 * primary starts in zone a. The steps build on each other.
 *
 * @module
 */
import { assertEquals, assertMatch } from "@std/assert";
import { docBlock } from "../../kits/docs/mod.ts";
import { runShellOnNode } from "../../kits/docs/shell_kit.ts";
import { until } from "../../kits/nodes/mod.ts";
import { runCtl, tryCtl } from "../../kits/postgres/live_ctl_kit.ts";
import {
  CHANGE_TIMEOUT_MS,
  ROWS,
  stepsUnderLoad,
  testOnCluster,
  untilFailedOver,
} from "../../kits/postgres/scenario_kit.ts";

const ZONE_A = [1, 2];
const ZONE_B = [3, 4];

function zoneOf(id: number): string {
  return id <= 2 ? "a" : "b";
}

testOnCluster("with two zones and a witness", {
  size: 4,
  witness: true,
  flags: { "node-zone": "c" },
  flagsOf: (id) => ({ "node-zone": zoneOf(id) }),
}, [
  ["status suggests survive=zone, and changes that would violate it are rejected", async (cluster) => {
    assertMatch(await runCtl(cluster, "status"), /Does not survive.*survive=zone/);

    await runShellOnNode(cluster.node(1).agent, docBlock("docs/operate/zones-and-regions.md#survive"));
    await cluster.settled();
    assertMatch(await runCtl(cluster, "status"), /Survives the loss of any one zone/);

    assertMatch((await tryCtl(cluster, "node remove 5 --yes")).err, /2 of the 4 votes. Add a witness/);
    assertMatch((await tryCtl(cluster, "config set synchronous_mode=off --yes")).err, /would not survive/);
    assertMatch((await tryCtl(cluster, "config set preferred_zone=c --yes")).err, /Zone c has no database node/);
  }],
  ...stepsUnderLoad([[
    "writes continue without the other zone, and status reports that",
    async ({ cluster, ledger }) => {
      const lost = ZONE_B.map(cluster.node);
      for (const node of lost) node.freeze();

      await until(
        async () => /commits are stored in only one zone/.test((await tryCtl(cluster, "status")).out) || null,
        {
          what: "status reports the lost zone",
          timeoutMs: CHANGE_TIMEOUT_MS,
        },
      );
      await ledger.untilAcknowledged(ROWS);

      for (const node of lost) node.thaw();
    },
  ], ["losing the primary's zone loses no row, and a preferred zone gets the primary back", async (scenario) => {
    const { cluster } = scenario;
    await runShellOnNode(cluster.node(1).agent, docBlock("docs/operate/zones-and-regions.md#prefer"));

    const lost = ZONE_A.map(cluster.node);
    await Promise.all(lost.map((node) => node.kill()));
    const { epoch } = await untilFailedOver(scenario);

    for (const node of lost) node.restart();
    assertEquals(zoneOf((await cluster.untilWritable(epoch)).primary.id), "a");
    assertEquals((await cluster.history())[0]?.kind, "switchover");
  }]], "light"),
  ["mode strict acknowledges a commit only when the other zone is back", async (cluster) => {
    const { primary } = await cluster.settled();
    await runCtl(cluster, "config set synchronous_mode=strict --yes");

    const lost = ZONE_B.map(cluster.node);
    await Promise.all(lost.map((node) => node.kill()));

    let isAcknowledged = false;
    const commit = primary.query("create table waited ()").then(() => isAcknowledged = true);
    const restartZoneOnceBlocked = async (): Promise<void> => {
      await until(
        async () => /clients cannot write|not writable/i.test((await tryCtl(cluster, "status")).out) || null,
        {
          what: "status reports that writes are blocked",
        },
      );
      assertEquals(isAcknowledged, false);
      for (const node of lost) node.restart();
    };
    await Promise.all([commit, restartZoneOnceBlocked()]);

    await runCtl(cluster, "config set synchronous_mode=quorum --yes");
    await cluster.settled();
  }],
  ["config rollback removes the preferred zone", async (cluster) => {
    assertMatch(await runCtl(cluster, "config show"), /preferred_zone/);
    await runCtl(cluster, "config rollback 1");
    assertEquals(/preferred_zone/.test(await runCtl(cluster, "config show")), false);
  }],
]);
