/**
 * Tests a cluster of three whose nodes all restart on their existing data, but with new Raft addresses. The steps share
 * the cluster and run in order.
 *
 * @module
 */
import { assertEquals } from "@std/assert";
import { freePort } from "../../kits/base/ports.ts";
import { type ClusterNode, type NodeCluster, until, withCluster } from "../../kits/nodes/mod.ts";
import { getMembers } from "../../kits/nodes/node_kit.ts";
import { step } from "../../kits/steps.ts";

/** Raft addresses by node ID. */
type Addresses = ReadonlyMap<number, string>;

/** Starts a node on its existing data, with `addresses` in its configuration. */
function startMoved(cluster: NodeCluster, id: number, addresses: Addresses): ClusterNode {
  return cluster.add(id, {
    "cluster-members": [...addresses].map(([memberId, address]) => `${memberId}@${address}`).join(),
    "raft-listen": addresses.get(id) ?? null,
  });
}

/** Waits until a node's Raft membership has `addresses` for the members with these IDs. */
function untilRecorded(node: ClusterNode, ids: readonly number[], addresses: Addresses): Promise<void> {
  return until(async () => {
    const recorded = new Map((await getMembers(node)).map((member) => [member.id, member.raft_address]));
    for (const id of ids) assertEquals(recorded.get(id), addresses.get(id));
  }, { what: `node ${node.id} has the new addresses of nodes ${ids}` });
}

Deno.test("after all Raft addresses have changed", (t) =>
  // `areServices` makes each node a session leader, like a system service.
  withCluster({ areServices: true }, async (cluster) => {
    const newAddresses = new Map(cluster.nodes.map(({ id }) => [id, `127.0.0.1:${freePort()}`]));
    await Promise.all(cluster.nodes.map((node) => node.kill()));

    await step(t, "two of three members find each other", async () => {
      const node1 = startMoved(cluster, 1, newAddresses);
      const node2 = startMoved(cluster, 2, newAddresses);

      await untilRecorded(node1, [1, 2], newAddresses);
      await untilRecorded(node2, [1, 2], newAddresses);
    });

    await step(t, "a member that starts late finds the others", async () => {
      const node3 = startMoved(cluster, 3, newAddresses);

      await untilRecorded(node3, [1, 2, 3], newAddresses);
      await node3.ready();
    });
  }));
