/**
 * Tests the checks of a node's name and clock when it joins. `set()` shifts a node's clock with libfaketime.
 *
 * @module
 */
import { assertEquals } from "@std/assert";
import { present } from "../../../base/mod.ts";
import { allocatePorts } from "../../kits/base/ports.ts";
import { canSetClocks, withClocks } from "../../kits/nodes/clock_kit.ts";
import { withCluster } from "../../kits/nodes/mod.ts";
import { getStatus, untilLogged } from "../../kits/nodes/node_kit.ts";

Deno.test({
  name: "a duplicate node name or a large clock skew (needs libfaketime)",
  ignore: !await canSetClocks(),
  fn: (t) =>
    withClocks([1, 2, 3, 4], null, ({ command, set }) =>
      withCluster({ command, size: 1 }, async (cluster) => {
        const joinFlags = { "cluster-join": cluster.node(1).raft };
        const duplicateNameFlags = { ...joinFlags, "node-name": "node1" };
        const takenName = /Node name node1 is already used by node 1\. Set a different name/;
        const wrongClock = /clock is \S+ ahead of that of node ?1\. Run/;

        await t.step("keeps a new node from joining until it is corrected", async () => {
          await untilLogged(cluster.add(2, duplicateNameFlags), takenName);
          await cluster.node(2).kill();

          await set(2, "+1d");
          const node = cluster.add(2, joinFlags);
          await untilLogged(node, wrongClock);
          assertEquals((await getStatus(node)).state, "joining");

          await set(2, "+0");
          await node.ready();
        });

        await t.step("causes only a warning on an existing member", async () => {
          const member = present(cluster.nodes.at(-1), "node 2");
          await member.kill();
          await set(2, "+1d");

          const node = cluster.add(2, { ...duplicateNameFlags, "raft-listen": member.raft });
          await untilLogged(node, takenName);
          await untilLogged(node, wrongClock);
          await node.ready();
        });

        await t.step("keeps initial members from bootstrapping", async () => {
          // Nodes 3 and 4 try to bootstrap a separate cluster, both with the name "db".
          const addresses = allocatePorts(2).map((port) => `127.0.0.1:${port}`);
          const members = addresses.map((address, index) => `${index + 3}@${address}`).join();
          const initialMembers = addresses.map((address, index) =>
            cluster.add(index + 3, { "cluster-members": members, "raft-listen": address, "node-name": "db" })
          );

          for (const node of initialMembers) {
            await untilLogged(node, /Node name db is already used/);
            assertEquals((await getStatus(node)).state, "bootstrapping");
          }
        });
      })),
});
