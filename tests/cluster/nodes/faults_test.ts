/**
 * Tests Raft's consistency under process faults. `checkHistories()` runs random clients against every node while it
 * injects the faults in order, and then checks the `histories`, the operations that the clients have recorded, for
 * linearizability. The cluster has three nodes, and each fault ends with all of them running.
 *
 * @module
 */
import { assert } from "@std/assert";
import { withCluster } from "../../kits/nodes/mod.ts";
import { checkHistories, type Fault, waitForOperations } from "./histories.ts";

/** How many client operations to record in each phase of a fault. The number is arbitrary. */
const OPERATIONS = 60;

const FAULTS: readonly Fault[] = [
  ["the leader is killed", async (cluster, histories) => {
    const leader = await cluster.leader();
    await leader.kill();
    await waitForOperations(histories, OPERATIONS);

    leader.restart();
    await leader.ready();
  }],
  ["the leader is frozen", async (cluster, histories) => {
    const leader = await cluster.leader();
    leader.freeze();
    // This waits until the other two have elected a successor.
    await cluster.leader();
    await waitForOperations(histories, OPERATIONS);

    leader.thaw();
    await waitForOperations(histories, OPERATIONS);
  }],
  ["a follower is frozen and another killed", async (cluster, histories) => {
    const leader = await cluster.leader();
    const [frozen, killed] = cluster.up().filter((node) => node !== leader);
    assert(frozen && killed);

    frozen.freeze();
    await waitForOperations(histories, OPERATIONS);

    // The thawed follower is behind, and is now needed for the quorum.
    await killed.kill();
    frozen.thaw();
    await waitForOperations(histories, OPERATIONS / 2);

    killed.restart();
    await cluster.ready();
  }],
  ["all nodes are killed", async (cluster, histories) => {
    await Promise.all(cluster.nodes.map((node) => node.kill()));

    for (const node of cluster.nodes) node.restart();
    await cluster.ready();
    await waitForOperations(histories, OPERATIONS);
  }],
];

Deno.test("client histories are linearizable while nodes are killed and frozen", () =>
  withCluster(
    // In milliseconds. The default is 1 s.
    { flags: { "raft-election-timeout": "600" } },
    // The second pass hits a cluster that has already been through every fault.
    (cluster) => checkHistories(cluster, [...FAULTS, ...FAULTS]),
  ));
