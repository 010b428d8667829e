/**
 * Tests the checks of a node's name and clock when it starts.
 *
 * The steps run in order on a cluster that begins with only node 1, whose name is "node1". `cluster.add(id, flags)`
 * starts a process on the data directory of that ID, and `clocks.set(id, offset)` shifts its clock with libfaketime.
 *
 * @module
 */
import { assertEquals } from "@std/assert";
import { freePort } from "../../kits/base/ports.ts";
import { canSetClocks, type Clocks, withClocks } from "../../kits/nodes/clock_kit.ts";
import { type NodeCluster, withCluster } from "../../kits/nodes/mod.ts";
import { getStatus, untilLogged } from "../../kits/nodes/node_kit.ts";
import { step } from "../../kits/steps.ts";

const NAME_TAKEN = /Node name node1 is already used by node 1\. Set a different name/;
const CLOCK_AHEAD = /clock is \S+ ahead of that of node ?1\. Run/;

/** Runs a function with a cluster of one node, and with clocks for nodes 1 to 4. */
function withClockedCluster(run: (cluster: NodeCluster, clocks: Clocks) => Promise<void>): Promise<void> {
  const postgresBinaries = null;
  return withClocks(
    [1, 2, 3, 4],
    postgresBinaries,
    (clocks) => withCluster({ command: clocks.command, size: 1 }, (cluster) => run(cluster, clocks)),
  );
}

Deno.test(
  "the checks of a starting node (needs libfaketime)",
  { ignore: !await canSetClocks() },
  (t) =>
    withClockedCluster(async (cluster, clocks) => {
      const joinFlags = { "cluster-join": cluster.node(1).raft };

      await step(t, "a duplicate name keeps a new node from joining", async () => {
        const node = cluster.add(2, { ...joinFlags, "node-name": "node1" });

        await untilLogged(node, NAME_TAKEN);
        await node.kill();
      });

      await clocks.set(2, "+1d");
      const node2 = cluster.add(2, joinFlags);

      await step(t, "a clock that is a day ahead keeps a new node from joining", async () => {
        await untilLogged(node2, CLOCK_AHEAD);
        assertEquals((await getStatus(node2)).state, "joining");
      });

      await step(t, "the node joins once its clock is corrected", async () => {
        await clocks.set(2, "+0");

        await node2.ready();
      });

      await step(t, "an existing member that fails both checks only logs warnings", async () => {
        await node2.kill();
        await clocks.set(2, "+1d");

        const restarted = cluster.add(2, { ...joinFlags, "node-name": "node1", "raft-listen": node2.raft });

        await untilLogged(restarted, NAME_TAKEN);
        await untilLogged(restarted, CLOCK_AHEAD);
        await restarted.ready();
      });

      await step(t, "a duplicate name keeps the initial members of another cluster from bootstrapping", async () => {
        const address3 = `127.0.0.1:${freePort()}`;
        const address4 = `127.0.0.1:${freePort()}`;
        const sharedFlags = { "cluster-members": `3@${address3},4@${address4}`, "node-name": "db" };

        const node3 = cluster.add(3, { ...sharedFlags, "raft-listen": address3 });
        const node4 = cluster.add(4, { ...sharedFlags, "raft-listen": address4 });

        for (const node of [node3, node4]) {
          await untilLogged(node, /Node name db is already used/);
          assertEquals((await getStatus(node)).state, "bootstrapping");
        }
      });
    }),
);
