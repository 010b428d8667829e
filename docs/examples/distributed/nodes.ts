import { createFileLogStore } from "../../../raft/log/mod.ts";
import {
  createMemoryLogStore,
  createMemoryNetwork,
  createRaftServer,
  type MemoryNetwork,
  type NodeId,
  type RaftLogStore,
  type RaftServer,
} from "../../../raft/mod.ts";
import { createKvMachine, type KvMachine } from "../../../server/kv/machine.ts";
import { bootstrapServers } from "../bootstrap_servers.ts";

const IDS: readonly NodeId[] = [1, 2, 3];
const DEADLINE_MS = 10_000;

/** A Raft server and its state machine. */
export interface ExampleNode {
  readonly id: NodeId;
  readonly server: RaftServer;
  readonly machine: KvMachine;
}

/** Three nodes, with their network and stores. */
export interface ExampleGroup {
  readonly network: MemoryNetwork;
  readonly nodes: Map<NodeId, ExampleNode>;
  readonly storeOf: (id: NodeId) => RaftLogStore;
}

/** Prints a line. */
export function showLine(line: string): void {
  Deno.stdout.writeSync(new TextEncoder().encode(`${line}\n`));
}

/** Creates three nodes, and bootstraps or restarts their group. */
export async function startExampleGroup(directory: string | null): Promise<ExampleGroup> {
  const demo: ExampleGroup = {
    network: createMemoryNetwork(),
    nodes: new Map(),
    storeOf: directory === null ? storesInMemory() : (id) => createFileLogStore(`${directory}/node${id}`),
  };
  for (const id of IDS) makeNode(demo, id);
  const servers = [...demo.nodes].map(([id, { server }]) => [id, server] as const);
  await bootstrapServers(new Map(servers));
  return demo;
}

function storesInMemory(): (id: NodeId) => RaftLogStore {
  const stores = new Map(IDS.map((id) => [id, createMemoryLogStore()]));
  return (id) => stores.get(id) ?? createMemoryLogStore();
}

function makeNode(demo: ExampleGroup, id: NodeId): ExampleNode {
  const machine = createKvMachine();
  const server = createRaftServer({
    id,
    cluster: { clusterId: "demo", snapshotDistance: 100 },
    stateMachine: machine,
    store: demo.storeOf(id),
    transport: demo.network.transport(id),
  });
  const node = { id, server, machine };
  demo.nodes.set(id, node);
  return node;
}

/** Stops a node without a leadership transfer, like a crash. */
export async function killExampleNode({ server }: ExampleNode): Promise<void> {
  await server.stop({ transferLeadership: false });
}

/** Restarts a node with an empty state machine and its previous log. */
export async function restartExampleNode(demo: ExampleGroup, id: NodeId): Promise<ExampleNode> {
  const node = makeNode(demo, id);
  await node.server.start();
  return node;
}

/** Stops all nodes. */
export async function stopExampleGroup({ nodes }: ExampleGroup): Promise<void> {
  await Promise.all([...nodes.values()].map(killExampleNode));
}

/** Returns the nodes with these ids. */
export function nodesWithIds({ nodes }: ExampleGroup, ids: readonly NodeId[]): ExampleNode[] {
  return [...nodes.values()].filter(({ id }) => ids.includes(id));
}

/** Returns the ids of all other nodes. */
export function idsBut({ nodes }: ExampleGroup, id: NodeId): NodeId[] {
  return [...nodes.keys()].filter((other) => other !== id);
}

/** Waits until these nodes follow the same one of them. */
export async function leaderAmong(demo: ExampleGroup, ids: readonly NodeId[] = IDS): Promise<ExampleNode> {
  const nodes = nodesWithIds(demo, ids);
  const leader = (): ExampleNode | undefined => {
    const named = nodes.map(({ server }) => server.status().leaderId);
    const agreed = named.every((id) => id === named[0]);
    return agreed ? nodes.find(({ id }) => id === named[0]) : undefined;
  };
  await untilNodes(nodes, () => leader() !== undefined);
  const found = leader();
  if (!found) throw new Error("The leader was lost again");
  return found;
}

/** Waits for a condition, checking it whenever one of these nodes changes. */
export async function untilNodes(nodes: readonly ExampleNode[], holds: () => boolean): Promise<void> {
  const { promise, resolve, reject } = Promise.withResolvers<void>();
  const look = (): void => {
    if (holds()) resolve();
  };
  const ends = nodes.map(({ server }) => server.onChange(look));
  const timer = setTimeout(() => reject(new Error("What the demo waits for did not come")), DEADLINE_MS);
  look();
  try {
    await promise;
  } finally {
    clearTimeout(timer);
    for (const end of ends) end();
  }
}
