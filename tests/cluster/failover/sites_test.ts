/**
 * Tests a cluster with nodes 1 and 2 in the main site, and nodes 3 and 4 in the site "west". In the site without the
 * primary, one standby is the relay: it streams from the primary, and the other cascades from it.
 *
 * @module
 */
import { assert, assertEquals, assertMatch } from "@std/assert";
import { docBlock } from "../../kits/docs/mod.ts";
import { runShellOnNode } from "../../kits/docs/shell_kit.ts";
import { until } from "../../kits/nodes/mod.ts";
import { runCtl, tryCtl } from "../../kits/postgres/live_ctl_kit.ts";
import type { PgCluster } from "../../kits/postgres/mod.ts";
import { stepsUnderLoad, testOnCluster } from "../../kits/postgres/scenario_kit.ts";
import { AGENT } from "../../wording/patterns/agent.ts";
import { HEALTH } from "../../wording/patterns/health.ts";

const MAIN = [1, 2];
const WEST = [3, 4];

/** Waits until exactly one of the nodes streams from outside their site, and returns its ID. */
function untilRelay(cluster: PgCluster, ids: readonly number[]): Promise<number> {
  return until(async () => {
    const { members, primary } = await cluster.view();
    const [relay, second] = members.filter(({ id, upstream_id: from }) => ids.includes(id) && !ids.includes(from ?? 0));
    return relay && !second && relay.upstream_id === primary?.id ? relay.id : null;
  }, { what: "one node streams from the other site" });
}

testOnCluster("a second site", {
  size: 4,
  witness: true,
  flags: { "node-site": "main" },
  flagsOf: (id) => WEST.includes(id) ? { "node-site": "west" } : {},
}, [
  ["has no synchronous standby, and status shows its lag", async (cluster) => {
    assertEquals((await cluster.view()).sync?.standbys, [2]);
    await until(async () => /Site west is at most \d+ s behind/.test(await runCtl(cluster, "status")) || null, {
      what: "status shows the site's lag",
    });

    assertMatch((await tryCtl(cluster, "switchover 3 --yes")).err, /switchover --site west/);
    assertMatch((await tryCtl(cluster, "switchover --site east --yes")).err, /Site east does not exist/);
  }],
  ...stepsUnderLoad([[
    "gets a new relay when its relay dies, and cannot be switched over to meanwhile",
    async ({ cluster }) => {
      const relay = cluster.node(await untilRelay(cluster, WEST));

      await relay.kill();
      await untilRelay(cluster, WEST.filter((id) => id !== relay.id));
      assertMatch((await tryCtl(cluster, "switchover --site west --yes")).err, HEALTH.unreachable);

      relay.restart();
      await untilRelay(cluster, WEST);
    },
  ], ["takes over in a site switchover, and hands back, without a clone", async ({ cluster }) => {
    const countClones = (): number => cluster.output().split(AGENT.cloning).length;
    const clones = countClones();

    await runShellOnNode(cluster.node(1).agent, docBlock("docs/operate/zones-and-regions.md#switch"));
    assert(WEST.includes((await cluster.settled()).primary.id));
    await untilRelay(cluster, MAIN);

    await runCtl(cluster, "switchover --site main --yes");
    assert(!WEST.includes((await cluster.settled()).primary.id));

    assertEquals(countClones(), clones);
  }]], "light"),
]);
