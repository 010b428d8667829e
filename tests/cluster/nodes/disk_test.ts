import { assertEquals } from "@std/assert";
import { CAN_MOUNT, fillDisk, mountDisk } from "../../kits/base/disk.ts";
import { type ClusterNode, okValue, until, withCluster } from "../../kits/nodes/mod.ts";
import { getStatus, untilWritable } from "../../kits/nodes/node_kit.ts";

async function untilDisk(node: ClusterNode, { isFull }: { isFull: boolean }): Promise<void> {
  await until(async () => (await getStatus(node)).disk_full === isFull || null, {
    what: `the node reports disk_full: ${isFull}`,
  });
}

Deno.test({
  name: "a node with a full disk keeps serving reads, and accepts writes again once space is freed",
  ignore: !CAN_MOUNT,
  async fn(): Promise<void> {
    await using disk = await mountDisk(64);
    await withCluster({ size: 1, directory: disk.path }, async (cluster) => {
      const node = cluster.node(1);
      okValue(await node.client.put("a", "before"));

      const ballast = `${disk.path}/ballast`;
      await fillDisk(ballast);

      // Writes succeed until the log's preallocated space is used up.
      const value = "x".repeat(500_000);
      let refusals = 0;
      await until(async () => {
        const answer = await node.client.put("b", value, { timeoutMs: 1000 });
        if (answer.kind !== "ok") refusals += 1;
        return refusals > 0 || null;
      }, { what: "a write is not acknowledged" });
      await untilDisk(node, { isFull: true });

      assertEquals(okValue(await node.client.get("a"))?.value, "before");
      assertEquals(okValue(await node.client.get("a", { isStale: true }))?.value, "before");

      await Deno.remove(ballast);
      await untilDisk(node, { isFull: false });
      await untilWritable(node);
      okValue(await node.client.put("a", "after"));

      await node.kill();
      node.restart();
      await node.ready();
      assertEquals(okValue(await node.client.get("a"))?.value, "after");
    });
  },
});
