import { present, randomBelow, seededRandom } from "../../../base/mod.ts";
import { configurationOf, type CoreOptions, type Message, type NodeId, votersOf } from "../../../raft/mod.ts";
import { Driver } from "../../../raft/node/driver.ts";
import type { DriverPorts } from "../../../raft/node/mod.ts";
import {
  checkApply,
  checkCounters,
  checkMessage,
  checkNode,
  noteInstalled,
  noteStart,
  type RaftChecks,
} from "./checks.ts";
import { describeMessage } from "./describe.ts";
import { crashDisk, DiskFault, diskPort, durableIndex, openDisk, type SimDisk } from "./disk.ts";
import {
  checkCommits,
  checkConfigurations,
  checkDurableIndexes,
  checkLeaderStepsDown,
  createLeaderRecord,
  type LeaderRecord,
} from "./leader_checks.ts";
import { createSimMachine, type SimMachine } from "./machine.ts";
import { isRaftLinkUp, type RaftSimNetwork, sendSimMessage } from "./network.ts";
import { chance, randomBetween, schedule, traceLine, type World } from "./world.ts";

/** A simulated node: a persistent disk, and a process that crashes and restarts. */
export interface SimNode {
  readonly id: NodeId;
  readonly disk: SimDisk;
  /** Null while the process is down. */
  driver: Driver | null;
  machine: SimMachine;
  /** The process generation. Timers of an earlier process are ignored. */
  generation: number;
  /** A frozen process does nothing until then. */
  frozenUntilMs: number;
  /** How fast its clock runs. */
  clockRate: number;
  pumpScheduled: boolean;
  wakeAtMs: number;
  leaderRecord: LeaderRecord;
}

/** The shared state of a simulated cluster. */
export interface SimCluster {
  readonly world: World;
  readonly network: RaftSimNetwork;
  readonly checks: RaftChecks;
  readonly options: CoreOptions;
  readonly snapshotDistance: number;
  readonly nodes: Map<NodeId, SimNode>;
  installs: number;
  snapshots: number;
  restarts: number;
  /** Clients pause until this time, so that a partitioned member's log stays up to date. */
  quietUntilMs: number;
  /** Called when a node becomes the leader. */
  newLeader: (node: SimNode) => void;
}

/** Makes a node whose process is not running. */
export function createSimNode(cluster: SimCluster, disk: SimDisk): SimNode {
  return {
    id: disk.identity.nodeId,
    disk,
    driver: null,
    machine: createSimMachine(disk.identity.nodeId),
    generation: 0,
    frozenUntilMs: 0,
    clockRate: randomBetween(cluster.world, 0.96, 1.04),
    pumpScheduled: false,
    wakeAtMs: Infinity,
    leaderRecord: createLeaderRecord(),
  };
}

/** Starts a node's process from the state on its disk. */
export function startSimNode(cluster: SimCluster, node: SimNode): void {
  const { world, checks } = cluster;
  if (node.driver) return;
  node.generation += 1;
  node.machine = createSimMachine(node.id);
  node.pumpScheduled = false;
  node.wakeAtMs = Infinity;
  node.leaderRecord = createLeaderRecord();
  const stored = openDisk(node.disk);
  const driver = new Driver(stored, cluster.options, {
    distanceEntries: cluster.snapshotDistance,
    minLogBytes: 0,
    readBytes: 4096,
  }, portsOf(cluster, node));
  node.driver = driver;
  noteStart(checks, driver.core, stored.snapshot?.index ?? 0);
  traceLine(world, () => `${node.id} starts`);
  for (const other of cluster.nodes.values()) {
    if (other.id === node.id || !other.driver) continue;
    const { generation } = other;
    schedule(world, randomBetween(world, 0.2, 3), () => {
      if (other.driver && other.generation === generation) {
        other.driver.enqueue({ kind: "peer_present", peer: node.id });
      }
    });
  }
  schedulePump(cluster, node, 0);
}

function portsOf(cluster: SimCluster, node: SimNode): DriverPorts {
  const { world, network, checks } = cluster;
  const { generation } = node;
  return {
    disk: diskPort(node.disk),
    machine: node.machine,
    random: seededRandom(randomBelow({ next: () => randomBetween(world, 0, 1) }, 1 << 30)),
    observer: {
      applying: (entry) => {
        const core = present(node.driver, "the node that applies").core;
        checkApply(checks, core, entry);
      },
      snapshotTaken: () => void (cluster.snapshots += 1),
      snapshotInstalled: () => {
        cluster.installs += 1;
        const driver = present(node.driver, "the node that installs");
        noteInstalled(checks, driver.core, driver.applier.applied);
      },
    },
    nowMs: () => world.nowMs * node.clockRate,
    send: (message) => {
      const { disk } = node;
      const core = present(node.driver, "the node that sends").core;
      // A vote request that waited for the disk may be sent after the candidacy has ended.
      const voters = core.role === "follower" ? null : votersOf(configurationOf(core));
      checkMessage(checks, message, {
        lastIndex: durableIndex(disk),
        term: disk.hardState.term,
        votedFor: disk.hardState.votedFor,
      }, voters);
      traceLine(world, () => describeMessage(message));
      sendSimMessage(network, message);
    },
    probe: (peer) => probeSimPeer(cluster, node, peer),
    // The simulated disk is asynchronous anyway.
    afterSending: (run) => run(),
    setPeers: () => {},
    wake: () => schedulePump(cluster, node, 0.01),
    fail: (error) => {
      // A disk fault was injected. Any other error is a bug.
      if (!(error.cause instanceof DiskFault)) throw rootOf(error);
      schedule(world, 0, () => {
        if (node.generation === generation) crashNode(cluster, node);
      });
    },
    changed: () => {},
  };
}

function rootOf(error: Error): Error {
  return error.cause instanceof Error ? rootOf(error.cause) : error;
}

function schedulePump(cluster: SimCluster, node: SimNode, delayMs: number): void {
  if (node.pumpScheduled) return;
  node.pumpScheduled = true;
  const { generation } = node;
  const { world } = cluster;
  const thawMs = Math.max(0, node.frozenUntilMs - world.nowMs);
  schedule(world, Math.max(delayMs, thawMs), () => {
    if (node.generation !== generation) return;
    node.pumpScheduled = false;
    if (world.nowMs < node.frozenUntilMs) schedulePump(cluster, node, 0);
    else pumpNode(cluster, node);
  });
}

function pumpNode(cluster: SimCluster, node: SimNode): void {
  const { driver } = node;
  if (!driver) return;
  for (const each of driver.inputs) {
    if (each.kind !== "message") continue;
    node.leaderRecord.heardAtMs.set(each.message.from, cluster.world.nowMs);
  }
  const wasLeader = driver.core.role === "leader";
  driver.run();
  if (driver.stopped) return;
  checkPumped(cluster, node, driver);
  scheduleWake(cluster, node, driver);
  if (!wasLeader && driver.core.role === "leader") cluster.newLeader(node);
}

function checkPumped(cluster: SimCluster, node: SimNode, driver: Driver): void {
  const { checks, world, nodes } = cluster;
  const { core } = driver;
  const { applied, restoring } = driver.applier;
  checkNode(checks, core, restoring ? 0 : applied);
  checkLeaderStepsDown(core, node.leaderRecord, node.disk, world.nowMs);
  const diskOf = (id: NodeId): SimDisk | undefined => nodes.get(id)?.disk;
  checkCommits(core, node.leaderRecord, diskOf);
  checkDurableIndexes(core, diskOf);
  if (!chance(world, 0.02)) return;
  checkCounters(core);
  checkConfigurations(core, checks.committed.length);
}

function scheduleWake(cluster: SimCluster, node: SimNode, driver: Driver): void {
  const atMs = driver.wakeAtMs / node.clockRate;
  const { world } = cluster;
  if (node.wakeAtMs <= atMs && node.wakeAtMs > world.nowMs) return;
  node.wakeAtMs = atMs;
  const { generation } = node;
  // A timer runs a little late, never early.
  const delayMs = Math.max(0, atMs - world.nowMs) + 0.01;
  schedule(world, delayMs, () => {
    if (node.generation !== generation || !node.driver) return;
    if (node.wakeAtMs === atMs) node.wakeAtMs = Infinity;
    schedulePump(cluster, node, 0);
  });
}

/** Hands a message to its node's process. */
export function deliverSimMessage(cluster: SimCluster, message: Message): void {
  const node = cluster.nodes.get(message.to);
  if (!node?.driver || node.driver.stopped) return;
  cluster.checks.seen.get(message.to)?.heard.add(message.fromIncarnation);
  node.driver.enqueue({ kind: "message", message });
}

/** Crashes a node's process. Peers with a working link notice the broken stream. */
export function crashNode(cluster: SimCluster, node: SimNode): void {
  if (!node.driver) return;
  const { world } = cluster;
  traceLine(world, () => `${node.id} crashes`);
  node.driver = null;
  node.generation += 1;
  cluster.restarts += 1;
  crashDisk(node.disk);
  for (const other of cluster.nodes.values()) {
    if (other.id !== node.id) probeSimPeer(cluster, other, node.id);
  }
}

/** Probes a peer. A refused connection shows that the process is gone; a cut link proves nothing. */
export function probeSimPeer(cluster: SimCluster, node: SimNode, peer: NodeId): void {
  const { world, network } = cluster;
  const { generation } = node;
  schedule(world, randomBetween(world, 0.2, 3), () => {
    const open = isRaftLinkUp(network, node.id, peer) && isRaftLinkUp(network, peer, node.id);
    const gone = open && (network.refusing.has(peer) || !cluster.nodes.get(peer)?.driver);
    if (!node.driver || node.generation !== generation) return;
    node.driver.enqueue({ kind: gone ? "peer_gone" : "peer_present", peer });
  });
}
