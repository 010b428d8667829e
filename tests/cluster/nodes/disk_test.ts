/**
 * Tests a single node whose data directory is on a disk that fills up. `okValue()` throws unless a request to its
 * key-value store has succeeded. The steps share the node and run in order.
 *
 * @module
 */
import { assertEquals, assertNotEquals } from "@std/assert";
import { CAN_MOUNT, fillDisk, mountDisk } from "../../kits/base/disk.ts";
import { type ClusterNode, okValue, until, withCluster } from "../../kits/nodes/mod.ts";
import { getStatus, untilWritable } from "../../kits/nodes/node_kit.ts";
import { step } from "../../kits/steps.ts";

const DISK_SIZE_MB = 64;

function untilDiskReported(node: ClusterNode, { isFull }: { isFull: boolean }): Promise<void> {
  return until(async () => assertEquals((await getStatus(node)).disk_full, isFull), {
    what: `the node reports disk_full: ${isFull}`,
  });
}

/** Writes until that fails. On a full disk, writes still succeed until the log's preallocated space is used up. */
function writeUntilFailure({ client }: ClusterNode): Promise<void> {
  const largeValue = "x".repeat(500_000);
  return until(async () => {
    const result = await client.put("b", largeValue, { timeoutMs: 1000 });
    assertNotEquals(result.kind, "ok");
  }, { what: "a write is not acknowledged" });
}

Deno.test("a node with a full disk", { ignore: !CAN_MOUNT }, async (t) => {
  await using disk = await mountDisk(DISK_SIZE_MB);
  await withCluster({ size: 1, directory: disk.path }, async (cluster) => {
    const node = cluster.node(1);
    okValue(await node.client.put("a", "before"));
    const ballast = `${disk.path}/ballast`;
    await fillDisk(ballast);

    await step(t, "reports it once a write has failed", async () => {
      await writeUntilFailure(node);

      await untilDiskReported(node, { isFull: true });
    });

    await step(t, "keeps serving reads", async () => {
      const linearizableRead = okValue(await node.client.get("a"));
      const staleRead = okValue(await node.client.get("a", { isStale: true }));

      assertEquals(linearizableRead?.value, "before");
      assertEquals(staleRead?.value, "before");
    });

    await step(t, "accepts writes again once space is freed", async () => {
      await Deno.remove(ballast);

      await untilDiskReported(node, { isFull: false });
      await untilWritable(node);
      okValue(await node.client.put("a", "after"));
    });

    await step(t, "keeps those writes across a crash", async () => {
      await node.kill();
      node.restart();
      await node.ready();

      assertEquals(okValue(await node.client.get("a"))?.value, "after");
    });
  });
});
