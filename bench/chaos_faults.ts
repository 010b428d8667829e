import { present, type Random } from "../base/mod.ts";
import type { PgCluster, PgNode } from "../testing/postgres/mod.ts";

/** The cluster and its roles at the start of a round. */
export interface ChaosRound {
  readonly cluster: PgCluster;
  readonly random: Random;
  readonly primary: PgNode;
  readonly standbys: readonly PgNode[];
}

/** Ends a fault. */
export type HealFault = () => Promise<void>;

/** A fault or an operator action to inject. */
export interface ChaosFault {
  readonly name: string;
  /** Injects the fault. Returns a function that repairs what does not recover automatically. */
  strike(round: ChaosRound): Promise<HealFault>;
}

const ANSWER_TIMEOUT_MS = 90_000;

const nothing: HealFault = () => Promise.resolve();

/** Picks a random element. */
export function pickChaosTarget<T>(random: Random, list: readonly T[]): T {
  return present(list[Math.floor(random.next() * list.length)], "a choice");
}

function comeBack(...nodes: readonly PgNode[]): HealFault {
  return () => {
    for (const node of nodes) {
      node.thaw();
      if (node.agent.process().status() !== null) node.restart();
    }
    return Promise.resolve();
  };
}

/** Sends an operator request. Ignores refusals, which are expected while another change is in progress. */
async function ask(
  { agent }: PgNode,
  method: "POST" | "PUT",
  path: string,
  body: unknown,
): Promise<void> {
  await agent.client.request(method, path, body, {
    timeoutMs: ANSWER_TIMEOUT_MS,
  });
}

function aStandby({ random, standbys }: ChaosRound): PgNode {
  return pickChaosTarget(random, standbys);
}

function anyNode({ random, cluster }: ChaosRound): PgNode {
  return pickChaosTarget(random, cluster.nodes);
}

type Victim = (round: ChaosRound) => PgNode;

const VICTIMS: readonly (readonly [string, Victim])[] = [
  ["primary", ({ primary }) => primary],
  ["standby", aStandby],
];

/** Creates two variants of a fault: one for the primary and one for a standby. */
function onOne(
  what: string,
  strike: (node: PgNode) => unknown,
): ChaosFault[] {
  return VICTIMS.map(([who, victim]) => ({
    name: `${what} (${who})`,
    async strike(round): Promise<HealFault> {
      const node = victim(round);
      await strike(node);
      return comeBack(node);
    },
  }));
}

function order(kind: string, victim: Victim): ChaosFault {
  return {
    name: `order: ${kind}`,
    async strike(round): Promise<HealFault> {
      const node = victim(round);
      await ask(round.primary, "POST", `/v1/nodes/${node.id}/${kind}`, {});
      return nothing;
    },
  };
}

/** All faults that the chaos test injects. */
export const CHAOS_FAULTS: readonly ChaosFault[] = [
  ...onOne("kill postmaster", (node) => {
    if (node.postmaster() !== null) node.killPostmaster();
  }),
  ...onOne("kill agent", (node) => node.killAgent()),
  ...onOne("stop agent", (node) => node.agent.terminate()),
  ...onOne("kill node", (node) => node.kill()),
  ...onOne("freeze node", (node) => node.freeze()),
  ...onOne("freeze server", (node) => node.freezePostgres()),
  ...onOne("freeze agent", (node) => node.agent.freeze()),
  {
    name: "kill all nodes",
    async strike({ cluster }): Promise<HealFault> {
      await Promise.all(cluster.nodes.map((node) => node.kill()));
      return comeBack(...cluster.nodes);
    },
  },
  {
    name: "kill two nodes",
    async strike(round): Promise<HealFault> {
      const victims = [round.primary, aStandby(round)];
      await Promise.all(victims.map((node) => node.kill()));
      return comeBack(...victims);
    },
  },
  {
    name: "lose a directory",
    async strike(round): Promise<HealFault> {
      const node = anyNode(round);
      await node.kill();
      await Deno.remove(node.dataDir, { recursive: true });
      return comeBack(node);
    },
  },
  {
    name: "switchover",
    async strike(round): Promise<HealFault> {
      const target = aStandby(round).id;
      await ask(round.primary, "POST", "/v1/switchover", { target });
      return nothing;
    },
  },
  {
    name: "transfer leadership",
    async strike(round): Promise<HealFault> {
      await ask(anyNode(round), "POST", "/v1/transfer", {});
      return nothing;
    },
  },
  {
    name: "change configuration",
    async strike(round): Promise<HealFault> {
      const work_mem = `${4 + Math.floor(round.random.next() * 60)}MB`;
      const parameters = { work_mem };
      await ask(anyNode(round), "POST", "/v1/config", { parameters });
      return nothing;
    },
  },
  order("restart", anyNode),
  order("reload", anyNode),
  order("reinit", aStandby),
];
