import { assert, assertEquals } from "@std/assert";
import { canSetClocks, withClocks } from "../../kits/nodes/clock_kit.ts";
import { type ClusterNode, type NodeCluster, okValue, withCluster } from "../../kits/nodes/mod.ts";
import { getStatus } from "../../kits/nodes/node_kit.ts";

const DAY_MS = 86_400_000;
const WAIT_MS = 3000;

/** Returns the offset of a node's wall clock, from the timestamp of an event that it emits. */
async function measureOffsetMs({ client }: ClusterNode): Promise<number> {
  await client.request("POST", "/v1/metrics/reset", {});
  const response = await client.fetch("/v1/events?last=1&once=true&kinds=metrics_reset");
  const atMs = Number(/"at_ms":(\d+)/.exec(await response.text())?.[1]);
  return atMs - Date.now();
}

/** Asserts that every node accepts writes, and that Raft is still in `term`. */
async function assertUndisturbed(cluster: NodeCluster, term: number): Promise<void> {
  for (let round = 0; round < 3; round++) {
    for (const node of cluster.nodes) {
      okValue(await node.client.put(`key${node.id}`, `${round}`));
    }
  }
  for (const node of cluster.nodes) {
    const { raft } = await getStatus(node);
    assertEquals(raft?.term, term, "a clock jump caused an election");
  }
}

Deno.test({
  name: "wall clocks that jump by a day cause no election and no failed write",
  ignore: !await canSetClocks(),
  fn: () =>
    withClocks([1, 2, 3], null, ({ command, set }) =>
      withCluster({ command }, async (cluster) => {
        const leader = await cluster.leader();
        const term = (await getStatus(leader)).raft?.term ?? 0;

        for (const jump of ["+1d", "-1d"]) {
          for (const node of cluster.nodes) {
            await set(node.id, jump);
            const sign = jump.startsWith("+") ? 1 : -1;
            const measuredMs = await measureOffsetMs(node);
            assert(Math.abs(measuredMs - sign * DAY_MS) < DAY_MS / 2, `${measuredMs}`);

            await assertUndisturbed(cluster, term);
          }
        }

        // Timeouts use the monotonic clock: a wait for an unreachable index expires although the clock is set back.
        const [response] = await Promise.all([
          leader.client.fetch(`/v1/log/wait?index=1000000&timeout_ms=${WAIT_MS}`, {
            signal: AbortSignal.timeout(10 * WAIT_MS),
          }),
          assertUndisturbed(cluster, term).then(() => set(leader.id, "-2d")),
        ]);
        await response.body?.cancel();
        assertEquals(response.status, 504);
      })),
});
