import { assertEquals } from "@std/assert";
import { freePort } from "../../kits/base/ports.ts";
import { type ClusterNode, until, withCluster } from "../../kits/nodes/mod.ts";
import { getMembers } from "../../kits/nodes/node_kit.ts";

Deno.test("members find each other after all Raft addresses have changed, including a member that starts late", () =>
  withCluster({ areServices: true }, async (cluster) => {
    const ids = [1, 2, 3];
    const addresses = ids.map(() => `127.0.0.1:${freePort()}`);
    /** Starts a node on its existing data, with the new addresses in its configuration. */
    const startAtNewAddress = (id: number): ClusterNode =>
      cluster.add(id, {
        "cluster-members": ids.map((id) => `${id}@${addresses[id - 1]}`).join(),
        "raft-listen": addresses[id - 1] ?? null,
      });
    /** Waits until a node's membership has the new addresses of the first `count` members. */
    const untilRecorded = (node: ClusterNode, count: number): Promise<true> =>
      until(async () => {
        const recorded = (await getMembers(node)).map((member) => member.raft_address);
        assertEquals(recorded.slice(0, count), addresses.slice(0, count));
        return true as const;
      }, { what: `node ${node.id} has ${count} new addresses` });

    await Promise.all(cluster.nodes.map((node) => node.kill()));

    for (const node of [startAtNewAddress(1), startAtNewAddress(2)]) await untilRecorded(node, 2);
    const late = startAtNewAddress(3);

    await untilRecorded(late, 3);
    await late.ready();
  }));
