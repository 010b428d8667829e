/** A group of Raft cores in one thread, with a synchronous network and disks whose writes a test can delay. */
import { invariant, present } from "../../../../base/mod.ts";
import {
  type Configuration,
  configurationAt,
  type Core,
  type CoreInput,
  type CoreOptions,
  createCore,
  decodeConfiguration,
  drain,
  type Effects,
  type Entry,
  entryAt,
  entrySize,
  type Index,
  lastIndex,
  localMember,
  type MembershipOutcome,
  type Message,
  type NodeId,
  type PersistBatch,
  type ReadOutcome,
  type RefusedProposal,
  type SnapshotCommand,
  type SnapshotMeta,
  step,
  type Term,
  termAt,
  type TransferOutcome,
} from "../../../../raft/mod.ts";
import { emptyDisk, TEST_OPTIONS, testConfiguration, type TestDisk, testDisk } from "./fixtures.ts";
export {
  configurationEntry,
  emptyDisk,
  termsOf,
  TEST_OPTIONS,
  testConfiguration,
  type TestDisk,
  testDisk,
  testEntry,
  testMessage,
} from "./fixtures.ts";

/** A node and its recorded effects. */
export interface CoreTestNode {
  core: Core;
  readonly disk: TestDisk;
  up: boolean;
  /** Whether batches become durable at once; else `persist` does it. */
  autoPersist: boolean;
  /** Whether snapshot commands run immediately. Otherwise they stay in `commands`. */
  autoSnapshot: boolean;
  readonly unsynced: PersistBatch[];
  readonly commands: SnapshotCommand[];
  readonly reads: ReadOutcome[];
  readonly refused: RefusedProposal[];
  readonly changes: MembershipOutcome[];
  readonly transfers: TransferOutcome[];
  readonly probes: NodeId[];
}

/** A group of cores and their network. */
export interface TestCluster {
  nowMs: number;
  readonly options: CoreOptions;
  readonly nodes: Map<NodeId, CoreTestNode>;
  /** Messages in flight, oldest first. */
  wire: Message[];
  /** Every message that was sent. */
  readonly sent: Message[];
  /** Returns whether to drop a message. */
  lose: (message: Message) => boolean;
  readonly leaders: Map<Term, NodeId>;
  readonly committed: Map<Index, Entry>;
}

/** Starts a group. Each disk holds the bootstrap configuration, unless `disks` overrides it. */
export function startCores(
  members: string | Configuration,
  options: Partial<CoreOptions> = {},
  disks: Readonly<Record<NodeId, TestDisk>> = {},
): TestCluster {
  const cluster: TestCluster = {
    nowMs: 1_000_000,
    options: { ...TEST_OPTIONS, ...options },
    nodes: new Map(),
    wire: [],
    sent: [],
    lose: () => false,
    leaders: new Map(),
    committed: new Map(),
  };
  const initial = typeof members === "string" ? testConfiguration(members) : members;
  for (const { id, incarnation } of initial.members) {
    addNode(cluster, id, disks[id] ?? testDisk(initial), incarnation);
  }
  return cluster;
}

/** Starts another node. */
export function addNode(
  cluster: TestCluster,
  id: NodeId,
  disk: TestDisk = emptyDisk(),
  incarnation = id * 10,
): CoreTestNode {
  const node: CoreTestNode = {
    core: coreOf(cluster, id, disk, incarnation),
    disk,
    up: true,
    autoPersist: true,
    autoSnapshot: true,
    unsynced: [],
    commands: [],
    reads: [],
    refused: [],
    changes: [],
    transfers: [],
    probes: [],
  };
  cluster.nodes.set(id, node);
  return node;
}

function coreOf(cluster: TestCluster, id: NodeId, disk: TestDisk, incarnation: number): Core {
  const { options, nowMs } = cluster;
  const seed = id * 7919;
  const entries = [...disk.entries];
  return createCore({ ...disk, id, incarnation, options, seed, nowMs, entries });
}

export function coreNode(cluster: TestCluster, id: NodeId): CoreTestNode {
  return present(cluster.nodes.get(id), `node ${id}`);
}

export function coreAt(cluster: TestCluster, id: NodeId): Core {
  return coreNode(cluster, id).core;
}

/** Crashes a node, which loses its unsynced writes. */
export function crash(cluster: TestCluster, id: NodeId): void {
  const node = coreNode(cluster, id);
  node.up = false;
  node.unsynced.length = 0;
  node.commands.length = 0;
}

/** Restarts a node from its disk. */
export function restartCore(cluster: TestCluster, id: NodeId): void {
  const node = coreNode(cluster, id);
  node.core = coreOf(cluster, id, node.disk, node.core.incarnation);
  node.up = true;
}

/** Steps one node and performs the effects. Messages are queued but not delivered. */
export function stepCore(cluster: TestCluster, id: NodeId, ...inputs: readonly CoreInput[]): void {
  const node = coreNode(cluster, id);
  if (!node.up) return;
  for (const each of inputs) step(node.core, cluster.nowMs, each);
  perform(cluster, node, drain(node.core));
  check(cluster, node);
}

function perform(cluster: TestCluster, node: CoreTestNode, done: Effects): void {
  cluster.wire.push(...done.messages);
  cluster.sent.push(...done.messages);
  node.reads.push(...done.reads);
  node.refused.push(...done.refused);
  node.changes.push(...done.changes);
  node.transfers.push(...done.transfers);
  node.probes.push(...done.probes);
  node.commands.push(...done.snapshots);
  if (done.persist) node.unsynced.push(done.persist);
  if (node.autoPersist) persist(cluster, node.core.id);
  if (node.autoSnapshot) runSnapshotCommands(cluster, node.core.id);
}

/** Makes the oldest `count` batches durable and notifies the core. */
export function persist(cluster: TestCluster, id: NodeId, count = Infinity): void {
  const node = coreNode(cluster, id);
  for (const batch of node.unsynced.splice(0, count)) {
    write(node.disk, batch);
    stepCore(cluster, id, { kind: "persisted", seq: batch.seq });
  }
}

function write(disk: TestDisk, batch: PersistBatch): void {
  if (batch.hardState) disk.hardState = batch.hardState;
  const [first] = batch.entries;
  if (!first) return;
  disk.entries.length = Math.max(0, first.index - disk.baseIndex - 1);
  disk.entries.push(...batch.entries);
}

/** Runs a node's snapshot commands in order. */
export function runSnapshotCommands(cluster: TestCluster, id: NodeId): void {
  const node = coreNode(cluster, id);
  for (let command; (command = node.commands.shift());) {
    // A store executes requests in order, so earlier batches are persisted first.
    if (command.kind === "install") persist(cluster, id);
    const answer = obeyOne(node.disk, command, cluster.options);
    if (answer) stepCore(cluster, id, answer);
  }
}

function obeyOne(disk: TestDisk, command: SnapshotCommand, options: CoreOptions): CoreInput | null {
  switch (command.kind) {
    case "read_chunk": {
      const { to, snapshot, offset } = command;
      const left = snapshot.sizeBytes - offset;
      const data = new Uint8Array(Math.min(left, options.snapshotChunkBytes));
      return { kind: "chunk_read", to, snapshot, offset, data };
    }
    case "write_chunk": {
      const { index } = command.snapshot;
      const nextOffset = command.offset + command.data.length;
      return { kind: "chunk_written", index, nextOffset };
    }
    case "install":
      disk.snapshot = command.snapshot;
      if (!command.keepLog) {
        disk.entries.length = 0;
        disk.baseIndex = command.snapshot.index;
        disk.baseTerm = command.snapshot.term;
      }
      return { kind: "installed", snapshot: command.snapshot };
    case "compact":
      disk.entries.splice(0, command.index - disk.baseIndex);
      disk.baseIndex = command.index;
      disk.baseTerm = command.term;
      return null;
    case "discard":
      return null;
  }
}

/** Delivers messages, including the responses, until none is in flight. */
export function deliverAll(cluster: TestCluster): void {
  for (let count = 0; cluster.wire.length > 0; count++) {
    invariant(count < 20_000, "the nodes never stop talking");
    const message = present(cluster.wire.shift(), "a message");
    deliverOne(cluster, message);
  }
}

/** Delivers one message, unless it is lost. */
export function deliverOne(cluster: TestCluster, message: Message): void {
  if (cluster.lose(message) || !cluster.nodes.has(message.to)) return;
  stepCore(cluster, message.to, { kind: "message", message });
}

/** Advances time in steps of 10 ms. Each step ticks the given nodes (default: all) and delivers messages. */
export function elapse(cluster: TestCluster, ms: number, ids: readonly NodeId[] = [...cluster.nodes.keys()]): void {
  for (let left = ms; left > 0; left -= 10) {
    cluster.nowMs += Math.min(10, left);
    for (const id of ids) stepCore(cluster, id, { kind: "tick" });
    deliverAll(cluster);
  }
}

/** Makes a node campaign and asserts that it wins. The node must have no live leader. */
export function electNode(cluster: TestCluster, id: NodeId): Core {
  stepCore(cluster, id, { kind: "campaign" });
  deliverAll(cluster);
  const { core } = coreNode(cluster, id);
  invariant(core.role === "leader", `node ${id} was not elected`);
  return core;
}

/** Cuts the given nodes off from all others. */
export function isolate(cluster: TestCluster, ...ids: NodeId[]): void {
  cluster.lose = ({ from, to }) => ids.includes(from) !== ids.includes(to);
}

/** Heals the network. */
export function healCluster(cluster: TestCluster): void {
  cluster.lose = () => false;
}

/** Proposes entries of `sizeBytes` at a node. Messages are queued but not delivered. */
export function proposeAt(cluster: TestCluster, id: NodeId, count = 1, sizeBytes = 1): void {
  const proposals = Array.from({ length: count }, (_, i) => {
    const data = new Uint8Array(sizeBytes);
    return { id: i + 1, kind: "command" as const, data };
  });
  stepCore(cluster, id, { kind: "propose", proposals });
}

/** Takes a snapshot at a node's commit index. */
export function snapshotNode(cluster: TestCluster, id: NodeId, sizeBytes = 10): SnapshotMeta {
  const node = coreNode(cluster, id);
  const { core } = node;
  const index = core.commit;
  const term = present(termAt(core.log, index), "the committed term");
  const { configuration, index: configurationIndex } = configurationAt(core.configurations, index);
  const snapshot = { index, term, configuration, configurationIndex, sizeBytes };
  node.disk.snapshot = snapshot;
  stepCore(cluster, id, { kind: "snapshot_taken", snapshot });
  return snapshot;
}

/** Checks the invariants that must hold after every step. */
function check(cluster: TestCluster, node: CoreTestNode): void {
  const { core } = node;
  if (core.role === "leader") {
    const other = cluster.leaders.get(core.term) ?? core.id;
    invariant(other === core.id, `${other} and ${core.id} led ${core.term}`);
    cluster.leaders.set(core.term, core.id);
  }
  for (let at = core.log.baseIndex + 1; at <= core.commit; at++) {
    const own = entryAt(core.log, at);
    const known = cluster.committed.get(at) ?? own;
    invariant(
      known.term === own.term && known.data.length === own.data.length,
      `entry ${at} of node ${core.id} differs from what was committed`,
    );
    cluster.committed.set(at, known);
  }
  checkAccounts(core);
  checkConfigurations(core);
}

function checkAccounts(core: Core): void {
  if (!core.leader) return;
  let bytes = 0;
  for (let at = core.commit + 1; at <= lastIndex(core.log); at++) {
    bytes += entrySize(entryAt(core.log, at));
  }
  invariant(
    core.leader.uncommittedBytes === bytes,
    `${core.leader.uncommittedBytes} bytes counted as uncommitted, not ${bytes}`,
  );
  for (const { id, match, next, inflight, inflightBytes } of core.leader.progress.values()) {
    const sum = inflight.reduce((total, sent) => total + sent.bytes, 0);
    invariant(sum === inflightBytes, `in flight to ${id}: ${inflightBytes}, not ${sum}`);
    invariant(next > match, `next ${next} of ${id} is not beyond match ${match}`);
  }
}

function checkConfigurations(core: Core): void {
  const last = core.log.entries.findLast((at) => at.kind === "configuration");
  if (!last) return;
  const latest = core.configurations[core.configurations.length - 1];
  if (last.index < (core.snapshot?.configurationIndex ?? 0)) return;
  invariant(
    latest?.index === last.index &&
      latest.configuration.members.length === decodeConfiguration(last.data).members.length,
    `node ${core.id} is not under the newest configuration of its log`,
  );
  const own = localMember(core);
  invariant(!own || own.id === core.id, "a node took another for itself");
}
