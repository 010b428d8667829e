/**
 * Tests a cluster with nodes 1 and 2 in the site "main", nodes 3 and 4 in the site "west", and a witness that only
 * votes in Raft. Node 1 starts as the primary. In the site without the primary, one standby is the relay: it streams
 * from the primary, and the other cascades from it.
 *
 * The steps share the cluster and run in order. Those under load have clients insert rows throughout, and fail if an
 * acknowledged row is lost. `runCtl()` runs `pgraft ctl` and expects success, while `tryCtl()` returns any outcome.
 * `settled()` waits until all standbys stream.
 *
 * @module
 */
import { assert, assertEquals, assertMatch } from "@std/assert";
import { docBlock } from "../../kits/docs/mod.ts";
import { runShellOnNode } from "../../kits/docs/shell_kit.ts";
import { until } from "../../kits/nodes/mod.ts";
import { runCtl, tryCtl } from "../../kits/postgres/live_ctl_kit.ts";
import type { PgCluster, PgNode } from "../../kits/postgres/mod.ts";
import { stepsUnderLoad, testOnCluster } from "../../kits/postgres/scenario_kit.ts";
import { AGENT } from "../../wording/patterns/agent.ts";
import { HEALTH } from "../../wording/patterns/health.ts";

const MAIN = [1, 2];
const WEST = [3, 4];

/** Waits until exactly one of a site's nodes streams from outside it, from the primary. Returns that node. */
function untilRelay(cluster: PgCluster, site: readonly number[]): Promise<PgNode> {
  const isInSite = (id: number | null | undefined): boolean => site.some((siteId) => siteId === id);
  return until(async () => {
    const { members, primary } = await cluster.view();
    const [relay, ...otherRelays] = members.filter(({ id, upstream_id }) => isInSite(id) && !isInSite(upstream_id));
    if (!relay || otherRelays.length > 0) return null;
    return relay.upstream_id === primary?.id ? cluster.node(relay.id) : null;
  }, { what: "one node streams from the other site" });
}

async function assertPrimaryIsIn(cluster: PgCluster, site: readonly number[]): Promise<void> {
  const { primary } = await cluster.settled();
  assert(site.includes(primary.id), `The primary is node ${primary.id}`);
}

/** Counts how often any node has started to copy a whole data directory. */
function countClones(cluster: PgCluster): number {
  return cluster.output().split(AGENT.cloning).length - 1;
}

testOnCluster("a second site", {
  size: 4,
  witness: true,
  flags: { "node-site": "main" },
  flagsOf: (id) => WEST.includes(id) ? { "node-site": "west" } : {},
}, [
  ["has no synchronous standby", async (cluster) => {
    const { sync } = await cluster.view();

    // Node 2 is the only standby in the primary's site.
    assertEquals(sync?.standbys, [2]);
  }],
  ["has its lag shown by status", async (cluster) => {
    await until(async () => assertMatch(await runCtl(cluster, "status"), /Site west is at most \d+ s behind/), {
      what: "status shows the site's lag",
    });
  }],
  ["cannot be switched over to by naming one of its nodes", async (cluster) => {
    // Node 3 is in the site "west".
    const { err } = await tryCtl(cluster, "switchover 3 --yes");

    assertMatch(err, /switchover --site west/);
  }],
  ["cannot be switched over to by a wrong name", async (cluster) => {
    const { err } = await tryCtl(cluster, "switchover --site east --yes");

    assertMatch(err, /Site east does not exist/);
  }],
  ...stepsUnderLoad([
    ["streams through a new relay, but cannot take over, while its relay is down", async ({ cluster }) => {
      const relay = await untilRelay(cluster, WEST);
      const survivors = WEST.filter((id) => id !== relay.id);

      await relay.kill();

      await untilRelay(cluster, survivors);
      const { err } = await tryCtl(cluster, "switchover --site west --yes");
      assertMatch(err, HEALTH.unreachable);

      relay.restart();
      await untilRelay(cluster, WEST);
    }],
    ["can be switched over to and back without a clone", async ({ cluster }) => {
      const clonesBefore = countClones(cluster);

      // The documented command is `pgraft ctl switchover --site west --yes`.
      await runShellOnNode(cluster.node(1).agent, docBlock("docs/operate/zones-and-regions.md#switch"));
      await assertPrimaryIsIn(cluster, WEST);
      await untilRelay(cluster, MAIN);

      await runCtl(cluster, "switchover --site main --yes");
      await assertPrimaryIsIn(cluster, MAIN);

      assertEquals(countClones(cluster), clonesBefore);
    }],
  ]),
]);
