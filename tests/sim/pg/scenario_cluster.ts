import type { ClusterCommand } from "../../../pg/cluster/mod.ts";
import { Violation } from "../raft/mod.ts";
import { crashAgent, startSimAgent } from "./agent.ts";
import { startPgSimClients } from "./clients.ts";
import { electSimLeader } from "./consensus.ts";
import { grantedSimPrimary, isFullyReplicated, killNode, partitionPgNodes, proposeAsOperator } from "./faults.ts";
import { setPgLinkCut } from "./net.ts";
import { committedState, type PgSim, type SimPgNode } from "./node.ts";
import { checkPgRecovery, createPgSim, healPgSim, runUntil, type SimTopology } from "./run.ts";

/** The cluster that a scenario controls. */
export interface ScenarioCluster {
  readonly sim: PgSim;
  /** Advances time. */
  wait(ms: number): Promise<void>;
  /** Advances time until a condition holds. Fails on timeout. */
  until(what: string, holds: () => boolean, ms?: number): Promise<void>;
  /** The primary according to the committed log. */
  primary(): SimPgNode;
  /** The other data members, lowest number first. */
  standbys(): SimPgNode[];
  node(id: number): SimPgNode;
  /** Kills a node's agent and PostgreSQL. */
  kill(node: SimPgNode): void;
  revive(node: SimPgNode): void;
  crashAgent(node: SimPgNode): void;
  /** Cuts the link between two nodes in both directions. */
  cut(a: SimPgNode, b: SimPgNode): void;
  isolate(...nodes: SimPgNode[]): void;
  healLinks(): void;
  propose(command: ClusterCommand): void;
  /** The epoch that is open; 0 for none. */
  openEpoch(): number;
  acknowledged(): number;
  /** Throws a violation unless the condition holds. */
  expect(holds: boolean, what: string): void;
}

/** A sequence of events that breaks a cluster if a failover rule is missing. */
export interface SimScenario {
  readonly name: string;
  readonly shape: SimTopology;
  readonly play: (cluster: ScenarioCluster, seed: number) => Promise<void>;
}

/** Bootstraps a cluster and starts its clients. */
export async function createScenarioCluster(
  seed: number,
  shape: SimTopology,
  trace: ((line: string) => void) | null,
): Promise<ScenarioCluster> {
  const sim = createPgSim(seed, shape, trace);
  startPgSimClients(sim, 6);
  const cluster = controlsOf(sim);
  const hasFormed = (): boolean => committedState(sim).members.size === shape.data && isFullyReplicated(sim);
  await cluster.until("the cluster has formed", hasFormed, 15_000);
  await cluster.wait(300);
  return cluster;
}

function controlsOf(sim: PgSim): ScenarioCluster {
  const expect = (holds: boolean, what: string): void => {
    if (!holds) throw new Violation(what);
  };
  const present = (node: SimPgNode | undefined): SimPgNode => {
    if (!node) throw new Violation("There is no such node");
    return node;
  };
  const cluster: ScenarioCluster = {
    sim,
    expect,
    wait: async (ms) => void await runUntil(sim, ms, () => false),
    until: async (what, holds, ms = 20_000) =>
      expect(holds() || await runUntil(sim, ms, holds), `Not in ${ms} ms: ${what}`),
    primary: () => present(grantedSimPrimary(sim)),
    standbys: () => [...sim.nodes.values()].filter((node) => !node.isWitness && node !== grantedSimPrimary(sim)),
    node: (id) => present(sim.nodes.get(id)),
    kill: (node) => killNode(sim, node),
    revive: (node) => startSimAgent(sim, node),
    crashAgent: (node) => crashAgent(sim, node),
    cut: (a, b) => {
      setPgLinkCut(sim.net, a.id, b.id, true);
      setPgLinkCut(sim.net, b.id, a.id, true);
    },
    isolate: (...nodes) => partitionPgNodes(sim, nodes.map(({ id }) => id)),
    healLinks: () => sim.net.cut.clear(),
    propose: (one) => proposeAsOperator(sim, one),
    openEpoch: () => {
      const { phase } = committedState(sim);
      return phase.kind === "open" ? phase.epoch : 0;
    },
    acknowledged: () => sim.counts.get("acknowledged") ?? 0,
  };
  return cluster;
}

/** Repeats elections until the given node wins, at most 50 times. */
export function forceSimLeader({ sim }: ScenarioCluster, node: SimPgNode): void {
  for (let tries = 0; tries < 50 && sim.consensus.leader !== node.id; tries++) {
    electSimLeader(sim);
  }
}

/** Ends a scenario: heals the cluster, and checks that it recovers without violations. */
export async function finishScenario({ sim }: ScenarioCluster): Promise<void> {
  sim.running = false;
  healPgSim(sim);
  await checkPgRecovery(sim);
}

/** Three database nodes. */
export const THREE: SimTopology = { data: 3, witness: false };
/** Two database nodes and a witness. */
export const TWO: SimTopology = { data: 2, witness: true };

/** Makes a node the primary, and waits until all others stream from it. */
export async function switchTo(cluster: ScenarioCluster, id: number): Promise<SimPgNode> {
  const node = cluster.node(id);
  if (cluster.primary() === node) return node;
  const epoch = cluster.openEpoch();
  cluster.propose({ type: "switchover", epoch, target: id });
  await cluster.until(
    `node ${id} is the primary`,
    () => cluster.openEpoch() > epoch && cluster.primary() === node && isFullyReplicated(cluster.sim),
  );
  return node;
}
