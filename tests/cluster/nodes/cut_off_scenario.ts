/**
 * Checks client histories during network partitions. This script changes the network, so `cut_off_test.ts` runs
 * it in a private network namespace.
 *
 * @module
 */
import { assert } from "@std/assert";
import {
  type ClusterNode,
  type HostNetwork,
  type NodeCluster,
  startNetwork,
  until,
  withCluster,
} from "../../kits/nodes/mod.ts";
import { checkHistories, type Fault, waitForOperations } from "./histories.ts";

const SIZE = 3;
const OPERATIONS = 60;

function othersThan(cluster: NodeCluster, node: ClusterNode): ClusterNode[] {
  return cluster.nodes.filter((other) => other !== node);
}

/** Waits until all of these nodes follow one of them. */
async function leaderAmong(nodes: readonly ClusterNode[]): Promise<ClusterNode> {
  return await until(async () => {
    const ids = await Promise.all(nodes.map(({ client }) => client.leaderId()));
    const leader = nodes.find(({ id }) => id === ids[0]);
    return new Set(ids).size === 1 && leader ? leader : null;
  }, { what: `nodes ${nodes.map(({ id }) => id)} have elected a leader among themselves` });
}

function faultsOf(network: HostNetwork): readonly Fault[] {
  const heal = async (cluster: NodeCluster): Promise<void> => {
    await network.heal();
    await cluster.leader();
  };
  return [
    ["the leader is isolated", async (cluster, histories) => {
      const leader = await cluster.leader();
      const others = othersThan(cluster, leader);

      for (const { id } of others) await network.cutApart(leader.id, id);
      await leaderAmong(others);
      await waitForOperations(histories, OPERATIONS);

      await heal(cluster);
      await waitForOperations(histories, OPERATIONS);
    }],
    ["packets to the leader are dropped", async (cluster, histories) => {
      const leader = await cluster.leader();
      const others = othersThan(cluster, leader);

      for (const { id } of others) await network.cut(id, leader.id);
      await leaderAmong(others);
      await waitForOperations(histories, OPERATIONS);

      await heal(cluster);
    }],
    ["packets from the leader are dropped", async (cluster, histories) => {
      const leader = await cluster.leader();
      const others = othersThan(cluster, leader);

      for (const { id } of others) await network.cut(leader.id, id);
      await leaderAmong(others);
      await waitForOperations(histories, OPERATIONS);

      await heal(cluster);
    }],
    ["one follower is partitioned from the leader", async (cluster, histories) => {
      const leader = await cluster.leader();
      const [follower] = othersThan(cluster, leader);
      assert(follower);

      await network.cutApart(leader.id, follower.id);
      await waitForOperations(histories, OPERATIONS);

      await heal(cluster);
    }],
    ["an isolated leader is killed", async (cluster, histories) => {
      const leader = await cluster.leader();
      const others = othersThan(cluster, leader);

      for (const { id } of others) await network.cutApart(leader.id, id);
      await leaderAmong(others);
      await leader.kill();
      await waitForOperations(histories, OPERATIONS);

      await network.heal();
      leader.restart();
      await cluster.ready();
      await waitForOperations(histories, OPERATIONS);
    }],
    ["every node is isolated", async (cluster, histories) => {
      await network.cutApart(1, 2);
      await network.cutApart(2, 3);
      await network.cutApart(1, 3);
      await until(async () => {
        const ids = await Promise.all(cluster.nodes.map(({ client }) => client.leaderId()));
        return ids.every((id) => id === 0) || null;
      }, { what: "no node knows a leader" });

      await heal(cluster);
      await waitForOperations(histories, OPERATIONS);
    }],
  ];
}

if (import.meta.main) {
  await using network = await startNetwork(SIZE);
  const faults = faultsOf(network);
  await withCluster(
    { size: SIZE, hosts: network.hosts, flags: { "raft-election-timeout": "600" } },
    (cluster) => checkHistories(cluster, [...faults, ...faults]),
  );
}
