import { nextRandom, randomIdentity } from "../../../base/mod.ts";
import {
  type Configuration,
  configurationOf,
  type CoreOptions,
  DEFAULT_CORE_OPTIONS,
  encodeConfiguration,
  type Member,
  memberOf,
  RaftError,
} from "../../../raft/mod.ts";
import { checkCalls } from "./check_calls.ts";
import { checkLogsMatch, createRaftChecks, Violation } from "./checks.ts";
import { type RaftSimClients, startRaftSimClients } from "./clients.ts";
import { describeCore } from "./describe.ts";
import { createDisk } from "./disk.ts";
import { startNemesis } from "./faults.ts";
import { findSimLeader, type Nemesis, reviveSimNode } from "./nemesis.ts";
import { createNetwork, healNetwork } from "./network.ts";
import { createSimNode, deliverSimMessage, type SimCluster, startSimNode } from "./node.ts";
import { chance, createWorld, pickRandom, randomBetween, runNext, traceLine } from "./world.ts";

/** Options of {@linkcode simulate}. */
export interface SimOptions {
  readonly seed: number;
  /** The number of events with faults, excluding recovery. */
  readonly steps: number;
  /** Receives the trace lines. */
  readonly trace?: ((line: string) => void) | undefined;
}

/** The statistics of a run. They reveal a run that exercised nothing. */
export interface SimReport {
  readonly seed: number;
  readonly events: number;
  readonly simulatedMs: number;
  readonly leaderChanges: number;
  readonly membershipChanges: number;
  readonly snapshots: number;
  readonly installs: number;
  readonly crashes: number;
  readonly messages: number;
  readonly committed: number;
  readonly calls: number;
  readonly faults: ReadonlyMap<string, number>;
}

/** The number of election timeouts within which a healed cluster must converge. */
const RECOVERY_TIMEOUTS = 60;

/**
 * Runs a cluster under faults, heals it, and checks all invariants.
 *
 * @param options The seed and the length.
 * @returns The run's statistics.
 * @throws {Violation} When an invariant is violated.
 */
export function simulate(options: SimOptions): SimReport {
  const world = createWorld(options.seed);
  world.trace = options.trace ?? null;
  const cluster = bootstrap(world);
  const clients = startRaftSimClients(cluster, 1 + Math.floor(randomBetween(world, 1, 6)));
  const nemesis = startNemesis(cluster);
  while (world.ran < options.steps && runNext(world));
  nemesis.running = false;
  heal(nemesis);
  // The cluster must also recover under occasional message loss.
  if (chance(world, 0.5)) cluster.network.lossRatio = 0.03;
  recover(cluster, clients);
  checkEnd(cluster, clients);
  return reportOf(options.seed, nemesis, clients);
}

function bootstrap(world: SimCluster["world"]): SimCluster {
  const network = createNetwork(world);
  const cluster: SimCluster = {
    world,
    network,
    checks: createRaftChecks(),
    options: optionsOf(world),
    snapshotDistance: pickRandom(world, [20, 60, 300, 0]) ?? 60,
    nodes: new Map(),
    installs: 0,
    snapshots: 0,
    restarts: 0,
    quietUntilMs: 0,
    newLeader: () => {},
  };
  network.deliver = (message) => deliverSimMessage(cluster, message);
  const size = pickRandom(world, [1, 2, 3, 3, 3, 4, 5]) ?? 3;
  const members: Member[] = [];
  for (let id = 1; id <= size; id++) {
    const incarnation = randomIdentity({ next: () => nextRandom(world.random) });
    const identity = { clusterId: "sim", nodeId: id, incarnation };
    cluster.nodes.set(id, createSimNode(cluster, createDisk(world, identity)));
    const role = id === 3 && chance(world, 0.3) ? "witness" : "voter";
    const address = `sim:${id}`;
    members.push({ id, incarnation, role, promoteTo: null, address });
  }
  writeFirstEntry(cluster, { members });
  for (const node of cluster.nodes.values()) startSimNode(cluster, node);
  return cluster;
}

function writeFirstEntry(cluster: SimCluster, configuration: Configuration): void {
  const data = encodeConfiguration(configuration);
  const entry = { index: 1, term: 1, kind: "configuration", data } as const;
  for (const { disk } of cluster.nodes.values()) {
    disk.entries.push(entry);
    disk.hardState = { term: 1, votedFor: 0, commit: 1 };
  }
}

function optionsOf(world: SimCluster["world"]): CoreOptions {
  return {
    ...DEFAULT_CORE_OPTIONS,
    maxAppendEntries: pickRandom(world, [2, 16, 4096]) ?? 16,
    maxAppendBytes: pickRandom(world, [300, 1 << 20]) ?? 300,
    maxInflightMessages: pickRandom(world, [1, 4, 64]) ?? 4,
    maxInflightBytes: pickRandom(world, [500, 16 << 20]) ?? 500,
    maxEntryBytes: 1000,
    maxUncommittedBytes: pickRandom(world, [1000, 1 << 20]) ?? 1 << 20,
    promotionLagEntries: 8,
    snapshotChunkBytes: pickRandom(world, [64, 500, 4096]) ?? 500,
    snapshotRetryMs: 300,
    trailingEntries: pickRandom(world, [0, 10, 50]) ?? 10,
    maxTrailingEntries: 200,
  };
}

function heal({ cluster }: Nemesis): void {
  traceLine(cluster.world, () => "== the faults end");
  healNetwork(cluster.network);
  for (const node of cluster.nodes.values()) {
    node.disk.slowness = 1;
    node.disk.stalledUntilMs = 0;
    node.disk.failNext = false;
    cluster.network.refusing.delete(node.id);
    node.frozenUntilMs = 0;
    reviveSimNode(cluster, node);
  }
}

/** A majority is up and reachable, so the cluster must become writable and agree. */
function recover(cluster: SimCluster, clients: RaftSimClients): void {
  const { world, options } = cluster;
  const deadlineMs = world.nowMs + options.electionTimeoutMs * RECOVERY_TIMEOUTS;
  const proof: { state: "none" | "asked" | "done" } = { state: "none" };
  let nextLookMs = 0;
  while (world.nowMs < deadlineMs && runNext(world)) {
    if (world.nowMs < nextLookMs) continue;
    nextLookMs = world.nowMs + 20;
    const node = findSimLeader(cluster);
    const driver = node?.driver;
    if (proof.state === "none" && driver && !driver.stopped) {
      clients.running = false;
      proof.state = "asked";
      const data = new TextEncoder().encode('{"kind":"mark","mark":0}');
      driver.proposals.add({ kind: "custom", data }, options.electionTimeoutMs * 5, (outcome) => {
        proof.state = outcome instanceof RaftError ? "none" : "done";
      });
    }
    for (const each of cluster.nodes.values()) reviveSimNode(cluster, each);
    if (proof.state === "done" && agree(cluster)) return;
  }
  const nodes = [...cluster.nodes.values()].map(({ id, driver }) =>
    driver ? describeCore(driver.core) + ` applied ${driver.applier.applied}` : `${id} down`
  );
  throw new Violation(
    `Healed, but ${
      proof.state === "done" ? "the members do not agree" : "nothing can be written"
    } after ${RECOVERY_TIMEOUTS} election timeouts:\n  ${nodes.join("\n  ")}`,
  );
}

function agree(cluster: SimCluster): boolean {
  const committed = cluster.checks.committed.length;
  return memberNodes(cluster).every(({ driver }) => driver?.applier.applied === committed) &&
    !isLedByWitness(cluster) && !hasUnawareOutsider(cluster);
}

/** Whether a node that was removed believes that it may stand for election (dissertation §4.2.3). */
function hasUnawareOutsider(cluster: SimCluster): boolean {
  const members = new Set(memberNodes(cluster));
  return [...cluster.nodes.values()].some((node) => {
    if (members.has(node) || !node.driver) return false;
    const { core } = node.driver;
    const configuration = configurationOf(core);
    const own = memberOf(configuration, node.id);
    if (own?.incarnation !== core.incarnation || own.role === "learner") {
      return false;
    }
    // The node trusts only members of its own configuration, so one of them must remain.
    const canBeTold = [...members].some(({ id, disk }) =>
      memberOf(configuration, id)?.incarnation === disk.identity.incarnation
    );
    return canBeTold && core.removedAt === 0;
  });
}

/** A witness may lead only until a voter with data can take over. */
function isLedByWitness(cluster: SimCluster): boolean {
  const { members } = cluster.checks.configuration;
  const roleOfLeader = members.find(({ id }) => id === findSimLeader(cluster)?.id)?.role;
  const alive = new Set(memberNodes(cluster).map(({ id }) => id));
  return roleOfLeader === "witness" && members.some(({ id, role }) => role === "voter" && alive.has(id));
}

/** Returns the nodes whose ID and incarnation are in the latest committed configuration. */
function memberNodes(cluster: SimCluster): SimCluster["nodes"] extends Map<number, infer N> ? N[] : never {
  return [...cluster.nodes.values()].filter(({ id, disk }) => {
    const member = memberOf(cluster.checks.configuration, id);
    return member?.incarnation === disk.identity.incarnation;
  });
}

function checkEnd(cluster: SimCluster, clients: RaftSimClients): void {
  const members = memberNodes(cluster);
  checkLogsMatch(members.flatMap(({ driver }) => driver ? [driver.core] : []));
  const [first, ...others] = members;
  if (!first) throw new Violation("No member is left");
  for (const other of others) {
    if (other.machine.digest() !== first.machine.digest()) {
      throw new Violation(`The machines of ${first.id} and ${other.id} differ at the same index`);
    }
  }
  checkMarks(first.machine.marks, clients);
  checkCalls(clients.calls);
}

function checkMarks(marks: ReadonlyMap<number, number>, clients: RaftSimClients): void {
  for (const [mark, times] of marks) {
    if (times > 1 && mark !== 0) {
      throw new Violation(`Mark ${mark} was applied ${times} times`);
    }
    if (clients.refused.has(mark)) {
      throw new Violation(`Mark ${mark} was refused, yet applied`);
    }
  }
  for (const mark of clients.acknowledged) {
    if (!marks.has(mark)) {
      throw new Violation(`Mark ${mark} was acknowledged, yet lost`);
    }
  }
}

function reportOf(seed: number, { cluster, counts }: Nemesis, clients: RaftSimClients): SimReport {
  const { world, checks } = cluster;
  return {
    seed,
    events: world.ran,
    simulatedMs: world.nowMs,
    leaderChanges: checks.leaderChanges,
    membershipChanges: checks.membershipChanges,
    snapshots: cluster.snapshots,
    installs: cluster.installs,
    crashes: cluster.restarts,
    messages: cluster.network.sent,
    committed: checks.committed.length,
    calls: clients.calls.length + clients.acknowledged.size,
    faults: counts,
  };
}
