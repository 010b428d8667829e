import { assertEquals } from "@std/assert";
import { present } from "../../../base/mod.ts";
import { allocatePorts } from "../../kits/base/ports.ts";
import { canSetClocks, withClocks } from "../../kits/nodes/clock_kit.ts";
import { withCluster } from "../../kits/nodes/mod.ts";
import { getStatus, untilWritten } from "../../kits/nodes/node_kit.ts";

Deno.test({
  name: "a taken name or a clock far off (needs libfaketime)",
  ignore: !await canSetClocks(),
  fn: (t) =>
    withClocks([1, 2, 3, 4], null, ({ command, set }) =>
      withCluster({ command, size: 1 }, async (cluster) => {
        const joins = { "cluster-join": cluster.node(1).raft };
        const twin = { ...joins, "node-name": "node1" };
        const takenName = /Node name node1 is already used by node 1\. Set a different name/;
        const wrongClock = /clock is \S+ ahead of that of node ?1\. Run/;

        await t.step("keeps a new node out until it is corrected", async () => {
          await untilWritten(cluster.add(2, twin), takenName);
          await cluster.node(2).kill();
          await set(2, "+1d");
          const node = cluster.add(2, joins);
          await untilWritten(node, wrongClock);
          assertEquals((await getStatus(node)).state, "joining");
          await set(2, "+0");
          await node.ready();
        });

        await t.step("only makes a member warn", async () => {
          const member = present(cluster.nodes.at(-1), "node 2");
          await member.kill();
          await set(2, "+1d");
          const node = cluster.add(2, { ...twin, "raft-listen": member.raft });
          await untilWritten(node, takenName);
          await untilWritten(node, wrongClock);
          await node.ready();
        });

        await t.step("keeps initial members from bootstrapping", async () => {
          const addresses = allocatePorts(2).map((port) => `127.0.0.1:${port}`);
          const members = addresses.map((address, at) => `${at + 3}@${address}`).join();
          const initialMembers = addresses.map((address, at) =>
            cluster.add(at + 3, { "cluster-members": members, "raft-listen": address, "node-name": "db" })
          );
          for (const node of initialMembers) {
            await untilWritten(node, /Node name db is already used/);
            assertEquals((await getStatus(node)).state, "bootstrapping");
          }
        });
      })),
});
