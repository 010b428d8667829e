import { DEFAULT_FAILOVER_TIMEOUT_MS } from "../../../pg/cluster/mod.ts";
import { present } from "../../../base/mod.ts";
import type { ClusterNode } from "../../kits/nodes/mod.ts";
import type { PgCluster, PgNode, PrimaryEpoch } from "../../kits/postgres/mod.ts";

/** A kind of failure that interrupts writes, and its repair. */
export interface FailureClass {
  /** The name on the command line and in the table. */
  readonly name: string;
  /** The description. */
  readonly what: string;
  /** The downtime limit. `goalMs` is the stricter target. */
  readonly barMs: number;
  readonly goalMs: number;
  /** The number of nodes with PostgreSQL. A cluster of two also gets a witness. */
  readonly size: 2 | 3;
  /**
   * Whether downtime runs from the fault until writes resume. Otherwise writes may continue, and downtime is the
   * longest gap between acknowledgements.
   */
  readonly fromFault: boolean;
  /** Whether the failure starts a new epoch. */
  readonly changesEpoch: boolean;
  /** Injects the fault and resolves with its start time. */
  strike(round: FailureRound): Promise<number>;
  /** Repairs what does not recover automatically. */
  heal(round: FailureRound): Promise<void>;
}

/** The healthy cluster and its primary at the start of a round. */
export interface FailureRound {
  readonly cluster: PgCluster;
  readonly before: PrimaryEpoch;
}

const nothing = (): Promise<void> => Promise.resolve();

async function otherNode({ cluster, before }: FailureRound): Promise<PgNode> {
  const others = await cluster.standbys();
  return present(others.find((one) => one !== before.primary), "a standby");
}

function restart({ agent }: PgNode): void {
  if (agent.process().status() !== null) agent.restart();
}

/** The failure classes that the benchmark measures. */
export const FAILURE_CLASSES: readonly FailureClass[] = [
  {
    name: "postmaster",
    what: "the primary's postmaster is killed",
    barMs: 600,
    goalMs: 200,
    size: 3,
    fromFault: true,
    changesEpoch: true,
    strike: ({ before }) => Promise.resolve(before.primary.killPostmaster()),
    heal: nothing,
  },
  {
    name: "node",
    what: "the primary's agent and server are killed",
    barMs: 600,
    goalMs: 250,
    size: 3,
    fromFault: true,
    changesEpoch: true,
    strike: ({ before }) => before.primary.kill(),
    heal: ({ before }) => {
      restart(before.primary);
      return nothing();
    },
  },
  {
    name: "frozen",
    what: "the primary's agent and server are frozen",
    barMs: DEFAULT_FAILOVER_TIMEOUT_MS + 2000,
    goalMs: DEFAULT_FAILOVER_TIMEOUT_MS + 300,
    size: 3,
    fromFault: true,
    changesEpoch: true,
    strike: ({ before }) => Promise.resolve(before.primary.freeze()),
    heal: ({ before }) => {
      before.primary.thaw();
      return nothing();
    },
  },
  {
    name: "hung",
    what: "the primary's server is frozen, its agent lives",
    barMs: DEFAULT_FAILOVER_TIMEOUT_MS + 2000,
    goalMs: DEFAULT_FAILOVER_TIMEOUT_MS + 1000,
    size: 3,
    fromFault: true,
    changesEpoch: true,
    strike: ({ before }) => Promise.resolve(before.primary.freezePostgres()),
    heal: ({ before }) => {
      before.primary.thaw();
      return nothing();
    },
  },
  {
    name: "switchover",
    what: "a planned switchover",
    barMs: 250,
    goalMs: 120,
    size: 3,
    fromFault: false,
    changesEpoch: true,
    strike: async ({ before }) => {
      const startMs = performance.now();
      const { client } = before.primary.agent;
      const options = { timeoutMs: 60_000 };
      const answer = await client.request("POST", "/v1/switchover", {}, options);
      if (answer.kind !== "ok") throw new Error(answer.detail);
      return startMs;
    },
    heal: nothing,
  },
  {
    name: "agent",
    what: "the primary's agent is killed and restarted at once",
    barMs: 0,
    goalMs: 0,
    size: 3,
    fromFault: false,
    changesEpoch: false,
    strike: async ({ before }) => {
      const startMs = performance.now();
      await before.primary.killAgent();
      restart(before.primary);
      await before.primary.agent.ready();
      return startMs;
    },
    heal: nothing,
  },
  {
    name: "standby",
    what: "the standby of two data members is killed, a witness stays",
    barMs: 2500,
    goalMs: 1500,
    size: 2,
    fromFault: true,
    changesEpoch: false,
    strike: async (round) => await (await otherNode(round)).kill(),
    heal: async (round) => restart(await otherNode(round)),
  },
];

/** Returns the node that should be the Raft leader for a placement, or null for any node. */
export function wantedLeader({ cluster, before }: FailureRound, placement: string): ClusterNode | null {
  const { agent } = before.primary;
  if (placement === "same") return agent;
  if (placement !== "apart") return null;
  const others = cluster.cluster.nodes.filter(({ id }) => id !== agent.id);
  // The last node is the witness, if there is one. A standby that will be killed must not be the leader.
  return others.at(-1) ?? null;
}
