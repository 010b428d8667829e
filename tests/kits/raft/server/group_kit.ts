import { type Clock, present } from "../../../../base/mod.ts";
import { bootstrapServers } from "../../../../docs/examples/bootstrap_servers.ts";
import { createFileLogStore } from "../../../../raft/log/mod.ts";
import {
  type AppliedOperation,
  createMemoryLogStore,
  createMemoryNetwork,
  createRaftServer,
  type MemoryNetwork,
  type NodeId,
  type ProposeOptions,
  RaftError,
  type RaftLogStore,
  type RaftOperation,
  type RaftServer,
  type RaftServerOptions,
} from "../../../../raft/mod.ts";
import { textToByteString } from "../../../../raft/node/mod.ts";
import { createKvMachine, type KvMachine } from "../../../../server/kv/machine.ts";
import { decodeKvResult, encodeKvOperation } from "../../../../server/kv/operation.ts";

/** The poll interval of {@linkcode untilGroup}. */
const LOOK_INTERVAL_MS = 20;
const DEADLINE_MS = 30_000;
/** The most that one stall of this process adds to the nodes' time. It is far less than an election timeout. */
const MAX_STEP_MS = 20;

/** The real time without the stalls of this process. They stop all nodes at once, and must not depose a leader. */
function clockWithoutStalls(): Clock {
  let [timeMs, readAtMs] = [0, performance.now()];
  const nowMs = (): number => {
    const realMs = performance.now();
    timeMs += Math.min(realMs - readAtMs, MAX_STEP_MS);
    readAtMs = realMs;
    return timeMs;
  };
  return {
    nowMs,
    after: (delayMs, run) => {
      const dueMs = nowMs() + delayMs;
      const look = (): void => nowMs() >= dueMs ? run() : void (id = wait());
      const wait = (): ReturnType<typeof setTimeout> =>
        setTimeout(look, Math.max(0, Math.min(dueMs - nowMs(), MAX_STEP_MS / 2)));
      let id = wait();
      return { cancel: () => clearTimeout(id) };
    },
  };
}

const CLOCK = clockWithoutStalls();

/** A Raft server and its state machine. */
export interface TestServer {
  readonly id: NodeId;
  readonly server: RaftServer;
  readonly machine: KvMachine;
}

/** The nodes of a test, with their network and settings. */
export interface TestGroup {
  readonly network: MemoryNetwork;
  readonly nodes: Map<NodeId, TestServer>;
  readonly settings: GroupSettings;
}

/** Settings for creating a test's nodes. */
export interface GroupSettings {
  readonly size: number;
  /** Returns a node's store. Called again on each restart. */
  readonly storeOf: (id: NodeId) => RaftLogStore;
  readonly cluster?: Partial<RaftServerOptions["cluster"]>;
  readonly wrapMachine?: (machine: KvMachine, id: NodeId) => RaftServerOptions["stateMachine"];
  readonly options?: Partial<RaftServerOptions>;
}

/** Makes stores in memory that last as long as the test. */
export function memoryStores(): (id: NodeId) => RaftLogStore {
  const stores = new Map<NodeId, RaftLogStore>();
  return (id) => stores.getOrInsertComputed(id, () => createMemoryLogStore());
}

/** Makes stores in one directory each. */
export function fileStores(directory: string): (id: NodeId) => RaftLogStore {
  return (id) => createFileLogStore(`${directory}/${id}`);
}

/** Makes a node that has not started. */
export function makeNode(group: TestGroup, id: NodeId): TestServer {
  const { settings, network } = group;
  const machine = createKvMachine();
  const server = createRaftServer({
    id,
    cluster: { clusterId: "test", heartbeatIntervalMs: 20, electionTimeoutMs: 200, ...settings.cluster },
    stateMachine: settings.wrapMachine?.(machine, id) ?? machine,
    store: settings.storeOf(id),
    transport: network.transport(id),
    clock: CLOCK,
    ...settings.options,
  });
  const node = { id, server, machine };
  group.nodes.set(id, node);
  return node;
}

/** Bootstraps a group, runs a test and stops the group. */
export async function withGroup(settings: GroupSettings, run: (group: TestGroup) => Promise<void>): Promise<void> {
  const network = createMemoryNetwork();
  const group: TestGroup = { network, nodes: new Map(), settings };
  for (let id = 1; id <= settings.size; id++) makeNode(group, id);
  try {
    await bootstrapServers(serversOf(group));
    await run(group);
  } finally {
    await stopGroup(group);
  }
}

export function serversOf({ nodes }: TestGroup): Map<NodeId, RaftServer> {
  return new Map([...nodes].map(([id, { server }]) => [id, server]));
}

/** Stops every node without a leadership transfer. */
export async function stopGroup({ nodes }: TestGroup): Promise<void> {
  const servers = [...nodes.values()].map(({ server }) => server);
  await Promise.all(servers.map((server) => server.stop({ transferLeadership: false })));
}

/** Recreates a node on its previous store and starts it. */
export async function restartGroupNode(group: TestGroup, id: NodeId): Promise<TestServer> {
  const node = makeNode(group, id);
  await node.server.start();
  return node;
}

export function groupNode({ nodes }: TestGroup, id: NodeId): TestServer {
  return present(nodes.get(id), `node ${id}`);
}

/** Whether a node runs. */
export function isGroupNodeRunning({ server }: TestServer): boolean {
  try {
    return server.status().id > 0;
  } catch {
    return false;
  }
}

/**
 * Waits until `look` returns a value. Checks on every change of a node, and also polls, because the loss of a peer
 * causes no change event.
 */
export async function untilGroup<T>(
  { nodes }: TestGroup,
  what: string,
  look: () => T | null | undefined | false,
): Promise<T> {
  const { promise, resolve, reject } = Promise.withResolvers<T>();
  const check = (): void => {
    const found = look();
    if (found !== null && found !== undefined && found !== false) {
      resolve(found);
    }
  };
  const all = [...nodes.values()];
  const ends = all.map(({ server }) => server.onChange(check));
  const looking = setInterval(check, LOOK_INTERVAL_MS);
  const timer = setTimeout(() => {
    const seen = all.map((node) => isGroupNodeRunning(node) ? node.server.status().summary : `${node.id} is stopped`);
    reject(new Error(`Never came: ${what}; ${seen.join("; ")}`));
  }, DEADLINE_MS);
  try {
    check();
    return await promise;
  } finally {
    clearTimeout(timer);
    clearInterval(looking);
    for (const end of ends) end();
  }
}

/** Waits for a leader that all of these nodes follow. */
export async function groupLeader(
  group: TestGroup,
  ids: readonly NodeId[] = [...group.nodes.keys()],
): Promise<TestServer> {
  return await untilGroup(group, `a leader of ${ids.join(", ")}`, () => {
    const states = ids.map((id) => groupNode(group, id)).filter(isGroupNodeRunning).map(({ server }) =>
      server.status()
    );
    const leaderId = states[0]?.leaderId ?? 0;
    const agreed = states.every((state) => state.leaderId === leaderId);
    return agreed && ids.includes(leaderId) && groupNode(group, leaderId);
  });
}

/** Waits for a leader and returns a follower. */
export async function followerOf(group: TestGroup): Promise<TestServer> {
  const leader = await groupLeader(group);
  const others = [...group.nodes.values()].filter((node) => node !== leader);
  return present(others[0], "a follower");
}

/** An operation that sets a key. */
export function put(key: string, value = "value"): RaftOperation {
  const data = encodeKvOperation({
    type: "put",
    key: textToByteString(key),
    value: textToByteString(value),
    returnPrevious: false,
  });
  return { kind: "custom", data };
}

/** Sets keys in order, waiting for each acknowledgement. */
export async function putAll(
  { server }: TestServer,
  keys: readonly string[],
  options: ProposeOptions = {},
): Promise<AppliedOperation[]> {
  const applied: AppliedOperation[] = [];
  for (const key of keys) {
    const done = await server.proposeOperation(put(key), options);
    if (decodeKvResult(done.result).type !== "put") {
      throw new Error(`Key ${key} was not put`);
    }
    applied.push(done);
  }
  return applied;
}

/** Generates numbered keys with a prefix. */
export function keysOf(prefix: string, count: number): string[] {
  return Array.from({ length: count }, (_, at) => `${prefix}${at}`);
}

/** Whether a node's machine has a key now. */
export function nodeHasKey({ machine }: TestServer, key: string): boolean {
  return machine.get(textToByteString(key)) !== null;
}

/** Returns the `RaftError` that a promise rejects with. Throws on any other outcome. */
export async function raftError(work: Promise<unknown>): Promise<RaftError> {
  try {
    await work;
  } catch (error) {
    if (error instanceof RaftError) return error;
    throw error;
  }
  throw new Error("A RaftError was expected");
}
