import { assert, assertEquals } from "@std/assert";
import { canSetClocks, withClocks } from "../../kits/nodes/clock_kit.ts";
import { type ClusterNode, type NodeCluster, okValue, withCluster } from "../../kits/nodes/mod.ts";
import { getStatus } from "../../kits/nodes/node_kit.ts";

const DAY_MS = 86_400_000;
const WAIT_MS = 3000;

/** By how much a node's time of day is off, as it says itself in an event. */
async function offsetMs({ client }: ClusterNode): Promise<number> {
  await client.request("POST", "/v1/metrics/reset", {});
  const response = await client.fetch("/v1/events?last=1&once=true&kinds=metrics_reset");
  const atMs = Number(/"at_ms":(\d+)/.exec(await response.text())?.[1]);
  return atMs - Date.now();
}

/** Sees that all goes on: writes through every node, and the same leader. */
async function goesOn(cluster: NodeCluster, term: number): Promise<void> {
  for (let round = 0; round < 3; round++) {
    for (const node of cluster.nodes) {
      okValue(await node.client.put(`key${node.id}`, `${round}`));
    }
  }
  for (const node of cluster.nodes) {
    const { raft } = await getStatus(node);
    assertEquals(raft?.term, term, "a clock has cost an election");
  }
}

Deno.test({
  name: "clocks that jump by a day on each node cost no election and no write",
  ignore: !await canSetClocks(),
  fn: () =>
    withClocks([1, 2, 3], null, ({ command, set }) =>
      withCluster({ command }, async (cluster) => {
        const leader = await cluster.leader();
        const term = (await getStatus(leader)).raft?.term ?? 0;
        for (const by of ["+1d", "-1d"]) {
          for (const node of cluster.nodes) {
            await set(node.id, by);
            const sign = by.startsWith("+") ? 1 : -1;
            const offMs = await offsetMs(node);
            assert(Math.abs(offMs - sign * DAY_MS) < DAY_MS / 2, `${offMs}`);
            await goesOn(cluster, term);
          }
        }
        // Time goes on all the same: a wait ends although the clock is set back meanwhile.
        const [waited] = await Promise.all([
          leader.client.fetch(`/v1/log/wait?index=1000000&timeout_ms=${WAIT_MS}`, {
            signal: AbortSignal.timeout(10 * WAIT_MS),
          }),
          goesOn(cluster, term).then(() => set(leader.id, "-2d")),
        ]);
        await waited.body?.cancel();
        assertEquals(waited.status, 504);
      })),
});
