/**
 * Tests that Raft and timeouts ignore the wall clock. `clocks.set(id, offset)` shifts the wall clock of one node with
 * libfaketime. The steps share a cluster of three nodes and run in order.
 *
 * @module
 */
import { assert, assertEquals } from "@std/assert";
import { canSetClocks, type Clocks, withClocks } from "../../kits/nodes/clock_kit.ts";
import { type ClusterNode, type NodeCluster, okValue, withCluster } from "../../kits/nodes/mod.ts";
import { getStatus } from "../../kits/nodes/node_kit.ts";
import { step } from "../../kits/steps.ts";

const DAY_MS = 86_400_000;
const WRITES_PER_NODE = 3;
const WAIT_TIMEOUT_MS = 3000;
const GATEWAY_TIMEOUT = 504;
/** A log index that the cluster never reaches. */
const UNREACHABLE_INDEX = 1_000_000;

/** Runs a function with three nodes, each of which has a wall clock of its own. */
function withClockedCluster(run: (cluster: NodeCluster, clocks: Clocks) => Promise<void>): Promise<void> {
  const postgresBinaries = null;
  return withClocks(
    [1, 2, 3],
    postgresBinaries,
    (clocks) => withCluster({ command: clocks.command }, (cluster) => run(cluster, clocks)),
  );
}

/** Checks that libfaketime has shifted a node's clock, by the timestamp of an event that the node is made to emit. */
async function assertClockOffset({ client }: ClusterNode, expectedMs: number): Promise<void> {
  await client.request("POST", "/v1/metrics/reset", {});
  const response = await client.fetch("/v1/events?last=1&once=true&kinds=metrics_reset");
  const eventTimeMs = Number(/"at_ms":(\d+)/.exec(await response.text())?.[1]);
  const offsetMs = eventTimeMs - Date.now();
  // Half a day of tolerance still tells yesterday, today and tomorrow apart.
  assert(Math.abs(offsetMs - expectedMs) < DAY_MS / 2, `the clock is off by ${offsetMs} ms`);
}

/** Asserts that every node accepts writes, and that there has been no election since `term`. */
async function assertUndisturbed(cluster: NodeCluster, term: number): Promise<void> {
  for (let round = 0; round < WRITES_PER_NODE; round++) {
    for (const node of cluster.nodes) okValue(await node.client.put(`key${node.id}`, `${round}`));
  }
  for (const node of cluster.nodes) {
    const { raft } = await getStatus(node);
    assertEquals(raft?.term, term, "a clock jump caused an election");
  }
}

Deno.test(
  "a jump of the wall clock",
  { ignore: !await canSetClocks() },
  (t) =>
    withClockedCluster(async (cluster, clocks) => {
      const leader = await cluster.leader();
      const term = (await getStatus(leader)).raft?.term ?? 0;

      await step(t, "to tomorrow disturbs no node", async () => {
        for (const node of cluster.nodes) {
          await clocks.set(node.id, "+1d");

          await assertClockOffset(node, DAY_MS);
          await assertUndisturbed(cluster, term);
        }
      });

      await step(t, "to yesterday disturbs no node", async () => {
        for (const node of cluster.nodes) {
          await clocks.set(node.id, "-1d");

          await assertClockOffset(node, -DAY_MS);
          await assertUndisturbed(cluster, term);
        }
      });

      await step(t, "backwards does not delay the timeout of a waiting request", async () => {
        const waiting = leader.client.fetch(`/v1/log/wait?index=${UNREACHABLE_INDEX}&timeout_ms=${WAIT_TIMEOUT_MS}`, {
          // This fails the step if the node's timeout comes late. The factor is slack for a busy machine.
          signal: AbortSignal.timeout(10 * WAIT_TIMEOUT_MS),
        });
        // These writes also give the request time to arrive.
        await assertUndisturbed(cluster, term);

        // The previous step has left the clock at -1d, so it jumps back by one more day.
        await clocks.set(leader.id, "-2d");

        const response = await waiting;
        await response.body?.cancel();
        assertEquals(response.status, GATEWAY_TIMEOUT);
      });
    }),
);
