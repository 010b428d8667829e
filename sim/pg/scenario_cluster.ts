import type { ClusterCommand } from "../../pg/cluster/mod.ts";
import { Violation } from "../mod.ts";
import { crashAgent, startAgent } from "./agent.ts";
import { startClients } from "./clients.ts";
import { elect } from "./consensus.ts";
import { command, cutOff, isWhole, killNode, reigning } from "./faults.ts";
import { setCut } from "./net.ts";
import { type PgNode, type PgSim, truth } from "./node.ts";
import { createPgSim, heal, recover, runUntil, type Shape } from "./run.ts";

/** The cluster that a scenario controls. */
export interface Stage {
  readonly sim: PgSim;
  /** Advances time. */
  wait(ms: number): void;
  /** Advances time until a condition holds. Fails on timeout. */
  until(what: string, holds: () => boolean, ms?: number): void;
  /** The primary according to the committed log. */
  primary(): PgNode;
  /** The other data members, lowest number first. */
  standbys(): PgNode[];
  node(id: number): PgNode;
  /** Kills a node's agent and PostgreSQL. */
  kill(node: PgNode): void;
  revive(node: PgNode): void;
  crashAgent(node: PgNode): void;
  /** Cuts the link between two nodes in both directions. */
  cut(a: PgNode, b: PgNode): void;
  isolate(...nodes: PgNode[]): void;
  mend(): void;
  order(command: ClusterCommand): void;
  /** The epoch that is open; 0 for none. */
  openEpoch(): number;
  acknowledged(): number;
  /** Throws a violation unless the condition holds. */
  expect(holds: boolean, what: string): void;
}

/** A sequence of events that breaks a cluster if a failover rule is missing. */
export interface Scenario {
  readonly name: string;
  readonly shape: Shape;
  readonly play: (stage: Stage) => void;
}

/** Bootstraps a cluster and starts its clients. */
export function createStage(
  seed: number,
  shape: Shape,
  trace: ((line: string) => void) | null,
): Stage {
  const sim = createPgSim(seed, shape, trace);
  startClients(sim, 6);
  const stage = stageOf(sim);
  const hasFormed = (): boolean =>
    truth(sim).members.size === shape.data && isWhole(sim);
  stage.until("the cluster has formed", hasFormed, 15_000);
  stage.wait(300);
  return stage;
}

function stageOf(sim: PgSim): Stage {
  const expect = (holds: boolean, what: string): void => {
    if (!holds) throw new Violation(what);
  };
  const present = (node: PgNode | undefined): PgNode => {
    if (!node) throw new Violation("There is no such node");
    return node;
  };
  const stage: Stage = {
    sim,
    expect,
    wait: (ms) => void runUntil(sim, ms, () => false),
    until: (what, holds, ms = 20_000) =>
      expect(holds() || runUntil(sim, ms, holds), `Not in ${ms} ms: ${what}`),
    primary: () => present(reigning(sim)),
    standbys: () =>
      [...sim.nodes.values()].filter((node) =>
        !node.isWitness && node !== reigning(sim)
      ),
    node: (id) => present(sim.nodes.get(id)),
    kill: (node) => killNode(sim, node),
    revive: (node) => startAgent(sim, node),
    crashAgent: (node) => crashAgent(sim, node),
    cut: (a, b) => {
      setCut(sim.net, a.id, b.id, true);
      setCut(sim.net, b.id, a.id, true);
    },
    isolate: (...nodes) => cutOff(sim, nodes.map(({ id }) => id)),
    mend: () => sim.net.cut.clear(),
    order: (one) => command(sim, one),
    openEpoch: () => {
      const { phase } = truth(sim);
      return phase.kind === "open" ? phase.epoch : 0;
    },
    acknowledged: () => sim.counts.get("acknowledged") ?? 0,
  };
  return stage;
}

/** Repeats elections until the given node wins, at most 50 times. */
export function letLead({ sim }: Stage, node: PgNode): void {
  for (let tries = 0; tries < 50 && sim.consensus.leader !== node.id; tries++) {
    elect(sim);
  }
}

/** Ends a scenario: heals the cluster, and checks that it recovers without violations. */
export function endStage({ sim }: Stage): void {
  sim.running = false;
  heal(sim);
  recover(sim);
}
