// Before a rolling upgrade of pgraft, `ctl upgrade --check` tells whether it can proceed, and `ctl restart --check ID`
// whether that node may be stopped now. The steps share a cluster of three nodes and run in order.

import { assertEquals, assertMatch, assertNotEquals } from "@std/assert";
import { join } from "node:path";
import { runMain } from "../../kits/cli/cli_kit.ts";
import { until, withCluster } from "../../kits/nodes/mod.ts";
import { orderedSteps } from "../../kits/steps.ts";

Deno.test("the checks for a rolling upgrade:", (t) =>
  withCluster({ size: 3 }, async (cluster) => {
    const step = orderedSteps(t);
    // Node 3 stays up throughout.
    const api = join(cluster.node(3).directory, "api.sock");
    const ctl = (...args: string[]): ReturnType<typeof runMain> => runMain(["ctl", "--api", api, ...args]);

    await step("upgrade --check names the node to start with", async () => {
      await until(async () => {
        const { out } = await ctl("upgrade", "--check");
        assertMatch(out, /Start an upgrade with node1\nThe upgrade can proceed/);
      }, { what: "the check names node 1" });
    });

    await step("restart --check allows only the node that is already down", async () => {
      // Without node 2 as well, only one of three nodes would be left, which is no quorum.
      await cluster.node(1).terminate();

      await until(async () => {
        assertNotEquals((await ctl("restart", "--check", "2")).code, 0);
        assertEquals((await ctl("restart", "--check", "1")).code, 0);
      }, { what: "restart --check refuses node 2 and allows node 1" });
    });

    await step("upgrade --check fails while a node is down", async () => {
      const { code, out } = await ctl("upgrade", "--check");

      assertEquals(code, 1, out);
    });

    await step("upgrade --check passes once the node is back", async () => {
      cluster.node(1).restart();

      await until(async () => assertEquals((await ctl("upgrade", "--check")).code, 0), { what: "the check passes" });
    });
  }));
