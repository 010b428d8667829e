import type { NodeId } from "../../../raft/mod.ts";
import { setRaftLinkCut } from "./network.ts";
import { crashNode, type SimCluster, type SimNode, startSimNode } from "./node.ts";
import { chance, pickRandom, randomBetween, schedule } from "./world.ts";

/** The fault injector of a run, with a count for each fault and operator command. */
export interface Nemesis {
  readonly cluster: SimCluster;
  readonly counts: Map<string, number>;
  /** Members with a wiped disk that are not replaced yet. Never more than the group tolerates. */
  readonly wiped: Set<NodeId>;
  running: boolean;
}

/** Injects a fault after a delay, unless fault injection has stopped by then. */
export function scheduleFault(nemesis: Nemesis, delayMs: number, fault: () => void): void {
  schedule(nemesis.cluster.world, delayMs, () => {
    if (nemesis.running) fault();
  });
}

/** Picks a random node. */
export function pickSimNode({ cluster }: Nemesis): SimNode | undefined {
  return pickRandom(cluster.world, [...cluster.nodes.values()]);
}

/** Returns the node in the leader role with the highest term. */
export function findSimLeader(cluster: SimCluster): SimNode | undefined {
  let leader: SimNode | undefined;
  for (const node of cluster.nodes.values()) {
    const core = node.driver?.core;
    if (core?.role !== "leader") continue;
    if (core.term > (leader?.driver?.core.term ?? 0)) leader = node;
  }
  return leader;
}

/** Crashes a node and restarts it after a random delay. */
export function restartAfterRandomDelay(nemesis: Nemesis, node: SimNode): void {
  const { world } = nemesis.cluster;
  const quick = chance(world, 0.4);
  restartSimNode(nemesis, node, quick ? 5 : randomBetween(world, 50, 4000));
}

/** Crashes a node and restarts it after `downMs`. */
export function restartSimNode({ cluster }: Nemesis, node: SimNode, downMs: number = 5): void {
  crashNode(cluster, node);
  schedule(cluster.world, downMs, () => reviveSimNode(cluster, node));
}

/** Restarts a node, unless it has been replaced. */
export function reviveSimNode(cluster: SimCluster, node: SimNode): void {
  if (cluster.nodes.get(node.id) === node) startSimNode(cluster, node);
}

/** Cuts a node's incoming links, outgoing links, or both. */
export function partitionSimNode(cluster: SimCluster, node: SimNode, way: "in" | "out" | "both" | null = null): void {
  const chosen = way ?? pickRandom(cluster.world, ["in", "out", "both"]);
  for (const other of cluster.nodes.keys()) {
    if (other === node.id) continue;
    if (chosen !== "out") setRaftLinkCut(cluster.network, other, node.id, true);
    if (chosen !== "in") setRaftLinkCut(cluster.network, node.id, other, true);
  }
}
