import { assertEquals } from "@std/assert";
import { join } from "node:path";
import { runMain } from "../../kits/cli/cli_kit.ts";
import { until, withCluster } from "../../kits/nodes/mod.ts";

Deno.test("upgrade --check fails while a node is down, and passes once it is back", () =>
  withCluster({ size: 3 }, async (cluster) => {
    const ctl = (...args: string[]) => runMain(["ctl", "--api", join(cluster.node(3).directory, "api.sock"), ...args]);
    const passes = async (...args: string[]) => (await ctl(...args)).code === 0 || null;

    await until(
      async () => /Start an upgrade with node1\nThe upgrade can proceed/.exec((await ctl("upgrade", "--check")).out),
      {
        what: "the check names node 1",
      },
    );

    await cluster.node(1).terminate();
    await until(async () => await passes("restart", "--check", "2") ? null : passes("restart", "--check", "1"), {
      what: "restart --check refuses node 2 and allows node 1, which is down",
    });
    const { code, out } = await ctl("upgrade", "--check");
    assertEquals(code, 1, out);

    cluster.node(1).restart();
    await until(() => passes("upgrade", "--check"), { what: "the check passes again" });
  }));
