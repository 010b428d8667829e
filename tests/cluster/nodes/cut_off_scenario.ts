/**
 * Checks that Raft stays linearizable during network partitions. This script changes the network, so `cut_off_test.ts`
 * runs it in a private network namespace.
 *
 * `checkHistories()` runs random clients against every node, injects the faults in order, and then checks the
 * `histories`: the operations that the clients have recorded. Each fault ends with a healed network.
 *
 * @module
 */
import { assert, assertEquals } from "@std/assert";
import { present } from "../../../base/mod.ts";
import {
  type ClusterNode,
  type HostNetwork,
  type NodeCluster,
  startNetwork,
  until,
  withCluster,
} from "../../kits/nodes/mod.ts";
import { checkHistories, type Fault, waitForOperations } from "./histories.ts";

const NODE_COUNT = 3;
/** How many client operations to record in each phase of a fault. */
const OPERATIONS_PER_PHASE = 60;
/** What a node reports as the leader's ID while it knows none. */
const NO_LEADER = 0;

async function currentRoles(cluster: NodeCluster): Promise<{ leader: ClusterNode; followers: ClusterNode[] }> {
  const leader = await cluster.leader();
  return { leader, followers: cluster.nodes.filter((node) => node !== leader) };
}

/** Returns the ID of the leader as each of the nodes knows it. */
function leaderIdsKnownTo(nodes: readonly ClusterNode[]): Promise<number[]> {
  return Promise.all(nodes.map(({ client }) => client.leaderId()));
}

function untilLeaderAmong(nodes: readonly ClusterNode[]): Promise<void> {
  return until(async () => {
    const leaderIds = new Set(await leaderIdsKnownTo(nodes));
    assertEquals(leaderIds.size, 1);
    assert(nodes.some(({ id }) => leaderIds.has(id)));
  }, { what: `nodes ${nodes.map(({ id }) => id)} have elected a leader among themselves` });
}

/** Removes all partitions, and waits until the nodes agree on a leader. */
async function reunite(network: HostNetwork, cluster: NodeCluster): Promise<void> {
  await network.heal();
  await cluster.leader();
}

/** `network.cut(from, to)` drops packets in one direction, and `network.cutApart()` in both. */
function partitionsOf(network: HostNetwork): readonly Fault[] {
  return [
    ["the leader is isolated", async (cluster, histories) => {
      const { leader, followers } = await currentRoles(cluster);

      for (const { id } of followers) await network.cutApart(leader.id, id);
      await untilLeaderAmong(followers);
      await waitForOperations(histories, OPERATIONS_PER_PHASE);

      await reunite(network, cluster);
      await waitForOperations(histories, OPERATIONS_PER_PHASE);
    }],
    ["packets to the leader are dropped", async (cluster, histories) => {
      const { leader, followers } = await currentRoles(cluster);

      for (const { id } of followers) await network.cut(id, leader.id);
      await untilLeaderAmong(followers);
      await waitForOperations(histories, OPERATIONS_PER_PHASE);

      await reunite(network, cluster);
    }],
    ["packets from the leader are dropped", async (cluster, histories) => {
      const { leader, followers } = await currentRoles(cluster);

      for (const { id } of followers) await network.cut(leader.id, id);
      await untilLeaderAmong(followers);
      await waitForOperations(histories, OPERATIONS_PER_PHASE);

      await reunite(network, cluster);
    }],
    ["one follower is partitioned from the leader", async (cluster, histories) => {
      const { leader, followers } = await currentRoles(cluster);
      const follower = present(followers[0], "a follower");

      await network.cutApart(leader.id, follower.id);
      await waitForOperations(histories, OPERATIONS_PER_PHASE);

      await reunite(network, cluster);
    }],
    ["an isolated leader is killed", async (cluster, histories) => {
      const { leader, followers } = await currentRoles(cluster);

      for (const { id } of followers) await network.cutApart(leader.id, id);
      await untilLeaderAmong(followers);
      await leader.kill();
      await waitForOperations(histories, OPERATIONS_PER_PHASE);

      await network.heal();
      leader.restart();
      await cluster.ready();
      await waitForOperations(histories, OPERATIONS_PER_PHASE);
    }],
    ["every node is isolated", async (cluster, histories) => {
      await network.cutApart(1, 2);
      await network.cutApart(2, 3);
      await network.cutApart(1, 3);
      await until(async () => {
        assertEquals(await leaderIdsKnownTo(cluster.nodes), [NO_LEADER, NO_LEADER, NO_LEADER]);
      }, { what: "no node knows a leader" });

      await reunite(network, cluster);
      await waitForOperations(histories, OPERATIONS_PER_PHASE);
    }],
  ];
}

if (import.meta.main) {
  await using network = await startNetwork(NODE_COUNT);
  const partitions = partitionsOf(network);
  await withCluster(
    { size: NODE_COUNT, hosts: network.hosts, flags: { "raft-election-timeout": "600" } },
    // The second pass hits a cluster that has already been through every partition.
    (cluster) => checkHistories(cluster, [...partitions, ...partitions]),
  );
}
