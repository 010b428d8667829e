/**
 * Tests the setting `survive = zone`, with which every commit is stored in two zones. Zones a and b have two database
 * nodes each. Zone c has only node 5, a witness that votes in Raft. The primary starts in zone a.
 *
 * The steps share the cluster and run in order, and each keeps the settings of those before it. Steps under load have
 * clients insert rows throughout (`ledger`), and fail if an acknowledged row is lost. `runCtl()` runs `pgraft ctl` and
 * expects success, while `tryCtl()` returns any outcome. An epoch is the term of one primary: `untilWritable(epoch)`
 * waits for the primary of a later one, and `settled()` until all standbys stream.
 *
 * @module
 */
import { assertEquals, assertMatch, assertNotMatch } from "@std/assert";
import { docBlock } from "../../kits/docs/mod.ts";
import { runShellOnNode } from "../../kits/docs/shell_kit.ts";
import { until, UNTIL_TIMEOUT_MS } from "../../kits/nodes/mod.ts";
import { runCtl, tryCtl } from "../../kits/postgres/live_ctl_kit.ts";
import type { PgCluster } from "../../kits/postgres/mod.ts";
import {
  CHANGE_TIMEOUT_MS,
  ROWS,
  stepsUnderLoad,
  testOnCluster,
  untilFailedOver,
} from "../../kits/postgres/scenario_kit.ts";

const ZONE_A = [1, 2];
const ZONE_B = [3, 4];
const WITNESS_ID = 5;

function zoneOf(id: number): string {
  return ZONE_A.includes(id) ? "a" : "b";
}

async function untilStatusShows(cluster: PgCluster, pattern: RegExp, timeoutMs = UNTIL_TIMEOUT_MS): Promise<void> {
  await until(async () => assertMatch((await tryCtl(cluster, "status")).out, pattern), {
    what: `status shows ${pattern}`,
    timeoutMs,
  });
}

testOnCluster("with two zones and a witness", {
  size: 4,
  witness: true,
  // Only the witness keeps this zone, because `flagsOf` overrides it on the database nodes.
  flags: { "node-zone": "c" },
  flagsOf: (id) => ({ "node-zone": zoneOf(id) }),
}, [
  ["status suggests survive=zone", async (cluster) => {
    const status = await runCtl(cluster, "status");

    assertMatch(status, /Does not survive.*survive=zone/);
  }],
  ["the documented command sets survive=zone", async (cluster) => {
    await runShellOnNode(cluster.node(1).agent, docBlock("docs/operate/zones-and-regions.md#survive"));
    await cluster.settled();

    const status = await runCtl(cluster, "status");
    assertMatch(status, /Survives the loss of any one zone/);
  }],
  ["the witness cannot be removed, because one zone would hold half of the votes", async (cluster) => {
    const { err } = await tryCtl(cluster, `node remove ${WITNESS_ID} --yes`);

    // Without the witness, zones a and b would have two votes each.
    assertMatch(err, /2 of the 4 votes. Add a witness/);
  }],
  ["synchronous replication cannot be turned off", async (cluster) => {
    const { err } = await tryCtl(cluster, "config set synchronous_mode=off --yes");

    assertMatch(err, /would not survive/);
  }],
  ["a zone without a database node cannot be the preferred zone", async (cluster) => {
    const { err } = await tryCtl(cluster, "config set preferred_zone=c --yes");

    assertMatch(err, /Zone c has no database node/);
  }],
  ...stepsUnderLoad([
    ["writes continue, with a warning, while the other zone is frozen", async ({ cluster, ledger }) => {
      const zoneB = ZONE_B.map(cluster.node);

      for (const node of zoneB) node.freeze();

      await untilStatusShows(cluster, /commits are stored in only one zone/, CHANGE_TIMEOUT_MS);
      await ledger.untilAcknowledged(ROWS);
      for (const node of zoneB) node.thaw();
    }],
    ["the preferred zone gets the primary back after an outage", async (scenario) => {
      const { cluster } = scenario;
      // The documented command sets preferred_zone=a.
      await runShellOnNode(cluster.node(1).agent, docBlock("docs/operate/zones-and-regions.md#prefer"));
      const zoneA = ZONE_A.map(cluster.node);
      await Promise.all(zoneA.map((node) => node.kill()));
      const { epoch } = await untilFailedOver(scenario);

      for (const node of zoneA) node.restart();

      const { primary } = await cluster.untilWritable(epoch);
      assertEquals(zoneOf(primary.id), "a");
      const [latestChange] = await cluster.history();
      // The return to zone a is planned, unlike the failover before it.
      assertEquals(latestChange?.kind, "switchover");
    }],
  ]),
  ["synchronous_mode=strict holds a commit until the other zone is back", async (cluster) => {
    const { primary } = await cluster.settled();
    await runCtl(cluster, "config set synchronous_mode=strict --yes");
    const zoneB = ZONE_B.map(cluster.node);
    await Promise.all(zoneB.map((node) => node.kill()));

    let isAcknowledged = false;
    const commit = async (): Promise<void> => {
      await primary.query("create table waited ()");
      isAcknowledged = true;
    };
    const restartZoneOnceBlocked = async (): Promise<void> => {
      await untilStatusShows(cluster, /clients cannot write|not writable/i);
      assertEquals(isAcknowledged, false);
      for (const node of zoneB) node.restart();
    };
    await Promise.all([commit(), restartZoneOnceBlocked()]);

    await runCtl(cluster, "config set synchronous_mode=quorum --yes");
    await cluster.settled();
  }],
  ["a rollback to the first version of the configuration removes the preferred zone", async (cluster) => {
    assertMatch(await runCtl(cluster, "config show"), /preferred_zone/);

    await runCtl(cluster, "config rollback 1");

    assertNotMatch(await runCtl(cluster, "config show"), /preferred_zone/);
  }],
]);
