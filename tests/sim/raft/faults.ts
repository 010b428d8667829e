import { randomIdentity } from "../../../base/mod.ts";
import {
  type Configuration,
  type ConfigurationChange,
  configurationOf,
  memberOf,
  type NodeId,
  votersOf,
} from "../../../raft/mod.ts";
import { startBackgroundReads } from "./clients.ts";
import { createDisk } from "./disk.ts";
import {
  findSimLeader,
  type Nemesis,
  partitionSimNode,
  pickSimNode,
  restartAfterRandomDelay,
  reviveSimNode,
  scheduleFault,
} from "./nemesis.ts";
import { healNetwork, setRaftLinkCut } from "./network.ts";
import { crashNode, createSimNode, probeSimPeer, type SimCluster } from "./node.ts";
import { deposeLeader, returnWithLongerLog } from "./stale_leader.ts";
import { chance, pickRandom, randomBetween, schedule, traceLine } from "./world.ts";

/** The highest member ID. */
const MAX_ID = 6;

type Fault = (nemesis: Nemesis) => void;

/** The probability of a fault right after a leader is elected. */
const NEW_LEADER_FAULT_RATIO = 0.4;
/** The faults that can hit a new leader. */
const NEW_LEADER_FAULTS: readonly Fault[] = [
  crashLeader,
  isolateLeader,
  isolateLeader,
  changeMembers,
  changeMembers,
  transfer,
  freeze,
];

const FAULTS: readonly (readonly [name: string, weight: number, Fault])[] = [
  ["crash", 10, crashOne],
  ["crash_all", 1, crashAll],
  ["crash_leader", 8, crashLeader],
  ["freeze", 6, freeze],
  ["cut_one", 5, isolate],
  ["cut_link", 6, cutLink],
  ["cut_halves", 3, cutHalves],
  ["lossy", 3, makeLossy],
  ["refuse", 3, refuseConnections],
  ["heal", 8, healAll],
  ["slow_disk", 3, slowDisk],
  ["stall_disk", 3, stallDisk],
  ["fail_sync", 2, failSync],
  ["wipe", 1, wipe],
  ["wipe_late", 2, wipeLate],
  ["transfer", 4, transfer],
  ["overthrow", 6, deposeLeader],
  ["longer_log", 2, returnWithLongerLog],
  ["campaign", 3, campaign],
  ["change", 9, changeMembers],
  ["snapshot", 5, takeSnapshot],
];

/** Injects random faults until `running` is cleared. */
export function startNemesis(cluster: SimCluster): Nemesis {
  const nemesis: Nemesis = { cluster, counts: new Map(), wiped: new Set(), running: true };
  cluster.newLeader = () => faultNewLeader(nemesis);
  scheduleNextFault(nemesis);
  return nemesis;
}

function scheduleNextFault(nemesis: Nemesis): void {
  const { world } = nemesis.cluster;
  schedule(world, randomBetween(world, 50, 1500), () => {
    if (!nemesis.running) return;
    const total = FAULTS.reduce((sum, [, weight]) => sum + weight, 0);
    let left = randomBetween(world, 0, total);
    for (const [name, weight, fault] of FAULTS) {
      left -= weight;
      if (left > 0) continue;
      traceLine(world, () => `== ${name}`);
      nemesis.counts.set(name, (nemesis.counts.get(name) ?? 0) + 1);
      fault(nemesis);
      break;
    }
    scheduleNextFault(nemesis);
  });
}

function faultNewLeader(nemesis: Nemesis): void {
  const { world } = nemesis.cluster;
  if (!nemesis.running || !chance(world, NEW_LEADER_FAULT_RATIO)) return;
  scheduleFault(nemesis, randomBetween(world, 0, 8), () => {
    const fault = pickRandom(world, NEW_LEADER_FAULTS);
    if (!fault) return;
    traceLine(world, () => `== ambush: ${fault.name}`);
    fault(nemesis);
  });
}

function crashOne(nemesis: Nemesis): void {
  const node = pickSimNode(nemesis);
  if (node) restartAfterRandomDelay(nemesis, node);
}

function crashLeader(nemesis: Nemesis): void {
  const node = findSimLeader(nemesis.cluster);
  if (node) restartAfterRandomDelay(nemesis, node);
}

function crashAll(nemesis: Nemesis): void {
  for (const node of nemesis.cluster.nodes.values()) {
    restartAfterRandomDelay(nemesis, node);
  }
}

function freeze(nemesis: Nemesis): void {
  const { cluster } = nemesis;
  const node = chance(cluster.world, 0.5) ? findSimLeader(cluster) : pickSimNode(nemesis);
  if (!node) return;
  node.frozenUntilMs = cluster.world.nowMs + randomBetween(cluster.world, 50, 3000);
}

function isolate(nemesis: Nemesis): void {
  const { cluster } = nemesis;
  const node = chance(cluster.world, 0.5) ? findSimLeader(cluster) : pickSimNode(nemesis);
  if (node) partitionSimNode(cluster, node);
}

function isolateLeader({ cluster }: Nemesis): void {
  const node = findSimLeader(cluster);
  if (node) partitionSimNode(cluster, node);
}

function cutLink(nemesis: Nemesis): void {
  const [one, other] = [pickSimNode(nemesis), pickSimNode(nemesis)];
  if (!one || !other || one === other) return;
  const { network, world } = nemesis.cluster;
  setRaftLinkCut(network, one.id, other.id, true);
  if (chance(world, 0.6)) setRaftLinkCut(network, other.id, one.id, true);
}

function cutHalves({ cluster }: Nemesis): void {
  const ids = [...cluster.nodes.keys()];
  const left = new Set(ids.filter(() => chance(cluster.world, 0.5)));
  for (const one of ids) {
    for (const other of ids) {
      if (left.has(one) !== left.has(other)) {
        setRaftLinkCut(cluster.network, one, other, true);
      }
    }
  }
}

function makeLossy({ cluster: { network, world } }: Nemesis): void {
  network.lossRatio = randomBetween(world, 0, 0.3);
  network.repeatRatio = randomBetween(world, 0, 0.3);
  network.maxDelayMs = pickRandom(world, [2, 20, 200]) ?? 2;
  network.tardyRatio = pickRandom(world, [0, 0.02, 0.1]) ?? 0;
}

/** A live node refuses connections. Its peers consider it gone, although it may still reach them. */
function refuseConnections(nemesis: Nemesis): void {
  const { cluster } = nemesis;
  const { world, network } = cluster;
  const node = findSimLeader(cluster) ?? pickSimNode(nemesis);
  if (!node) return;
  const tellAll = (): void => {
    for (const other of cluster.nodes.values()) {
      if (other !== node) probeSimPeer(cluster, other, node.id);
    }
  };
  network.refusing.add(node.id);
  tellAll();
  startBackgroundReads(cluster);
  if (chance(world, 0.5)) {
    scheduleFault(nemesis, randomBetween(world, 4, 20), () => partitionSimNode(cluster, node));
  }
  schedule(world, randomBetween(world, 10, 1500), () => {
    network.refusing.delete(node.id);
    tellAll();
  });
}

function healAll({ cluster }: Nemesis): void {
  healNetwork(cluster.network);
}

function slowDisk(nemesis: Nemesis): void {
  const node = pickSimNode(nemesis);
  if (!node) return;
  const { world } = nemesis.cluster;
  node.disk.slowness = randomBetween(world, 10, 300);
  schedule(world, randomBetween(world, 100, 3000), () => node.disk.slowness = 1);
}

function stallDisk(nemesis: Nemesis): void {
  const { cluster } = nemesis;
  const node = findSimLeader(cluster) ?? pickSimNode(nemesis);
  if (!node) return;
  node.disk.stalledUntilMs = cluster.world.nowMs + randomBetween(cluster.world, 500, 8000);
}

function failSync(nemesis: Nemesis): void {
  const { cluster } = nemesis;
  const node = pickSimNode(nemesis);
  if (!node?.driver) return;
  node.disk.failNext = true;
  schedule(cluster.world, randomBetween(cluster.world, 500, 4000), () => {
    node.disk.failNext = false;
    reviveSimNode(cluster, node);
  });
}

/** Loses a member's disk. It comes back empty, as another incarnation, to be removed and added anew. */
function wipe(nemesis: Nemesis): void {
  const { cluster, wiped } = nemesis;
  const node = pickSimNode(nemesis);
  if (!node) return;
  const { configuration } = cluster.checks;
  forgetReplaced(nemesis);
  const voters = votersOf(configuration);
  // One lost disk at a time, and never one of two: a majority must keep what it acknowledged.
  if (wiped.size > 0 || voters.length < 3) return;
  if (isChangeUnderWay(cluster)) return;
  if (memberOf(configuration, node.id)) wiped.add(node.id);
  crashNode(cluster, node);
  replaceDisk(cluster, node.id);
  if (chance(cluster.world, 0.5)) replaceSoon(nemesis, node.id);
}

/** Wipes a disk while messages of the old incarnation are still in flight. */
function wipeLate(nemesis: Nemesis): void {
  const { world, network } = nemesis.cluster;
  network.tardyRatio = 0.3;
  scheduleFault(nemesis, randomBetween(world, 50, 600), () => {
    network.tardyRatio = 0;
    wipe(nemesis);
  });
}

/** Quickly removes and re-adds the member whose disk was wiped. */
function replaceSoon(nemesis: Nemesis, id: NodeId): void {
  for (let delayMs = 50; delayMs < 4000; delayMs *= 1.5) {
    scheduleFault(nemesis, delayMs, () => changeMember(nemesis, id));
  }
}

/** Checks whether any log holds an uncommitted configuration, which may have a different majority. */
function isChangeUnderWay(cluster: SimCluster): boolean {
  const committed = cluster.checks.committed.length;
  return [...cluster.nodes.values()].some(({ driver, disk }) => {
    if (driver?.inputs.some(({ kind }) => kind === "change")) return true;
    const entries = driver ? driver.core.log.entries : disk.entries;
    return entries.some(({ kind, index }) => kind === "configuration" && index > committed);
  });
}

/** Stops tracking wiped members that were removed, or re-added with their new disk. */
function forgetReplaced({ cluster, wiped }: Nemesis): void {
  for (const id of wiped) {
    const member = memberOf(cluster.checks.configuration, id);
    const identity = cluster.nodes.get(id)?.disk.identity;
    if (member?.incarnation === identity?.incarnation || !member) {
      wiped.delete(id);
    }
  }
}

function replaceDisk(cluster: SimCluster, id: NodeId): void {
  const { world } = cluster;
  const incarnation = randomIdentity({ next: () => randomBetween(world, 0, 1) });
  const identity = { clusterId: "sim", nodeId: id, incarnation };
  const node = createSimNode(cluster, createDisk(world, identity));
  cluster.nodes.set(id, node);
  schedule(world, randomBetween(world, 10, 1000), () => reviveSimNode(cluster, node));
}

/** Returns the leader's configuration. */
export function newestConfiguration(cluster: SimCluster): Configuration | null {
  const core = findSimLeader(cluster)?.driver?.core;
  return core ? configurationOf(core) : null;
}

function transfer(nemesis: Nemesis): void {
  const { cluster } = nemesis;
  const leader = findSimLeader(cluster);
  const target = chance(cluster.world, 0.3) ? 0 : pickSimNode(nemesis)?.id ?? 0;
  if (leader?.driver) leader.driver.enqueue({ kind: "transfer", target });
}

function campaign(nemesis: Nemesis): void {
  const node = pickSimNode(nemesis);
  if (node?.driver) node.driver.enqueue({ kind: "campaign" });
}

function changeMembers(nemesis: Nemesis): void {
  const { world } = nemesis.cluster;
  changeMember(nemesis, 1 + Math.floor(randomBetween(world, 0, MAX_ID)));
}

function changeMember(nemesis: Nemesis, id: NodeId): void {
  const { cluster } = nemesis;
  const { world } = cluster;
  const leader = findSimLeader(cluster);
  const configuration = newestConfiguration(cluster);
  if (!leader?.driver || !configuration) return;
  forgetReplaced(nemesis);
  // While a disk is lost, every other voter is needed.
  const change = repairOf(cluster, configuration) ??
    (nemesis.wiped.size > 0 ? null : changeOf(cluster, configuration, id));
  if (!change) return;
  traceLine(world, () => `change ${JSON.stringify(change)}`);
  leader.driver.enqueue({ kind: "change", requestId: 0, change, expectedIndex: null, force: false });
}

/** Removes a member whose disk was lost, so that it can be added again. */
function repairOf(cluster: SimCluster, configuration: Configuration): ConfigurationChange | null {
  for (const member of configuration.members) {
    const node = cluster.nodes.get(member.id);
    if (node && node.disk.identity.incarnation !== member.incarnation) {
      return { kind: "remove", id: member.id };
    }
  }
  return null;
}

function changeOf(cluster: SimCluster, configuration: Configuration, id: NodeId): ConfigurationChange | null {
  const { world } = cluster;
  const member = memberOf(configuration, id);
  const committed = memberOf(cluster.checks.configuration, id);
  if (!member) return committed ? null : additionOf(cluster, id);
  if (member.role === "learner") return { kind: "promote", id, role: "voter" };
  if (votersOf(configuration).length <= 2) return null;
  return chance(world, 0.5) ? { kind: "remove", id } : { kind: "demote", id };
}

function additionOf(cluster: SimCluster, id: NodeId): ConfigurationChange {
  const { world } = cluster;
  const node = cluster.nodes.get(id);
  // A member that was removed comes back with an empty directory.
  const fresh = node && node.disk.hardState.term === 0;
  if (!fresh) {
    if (node) crashNode(cluster, node);
    replaceDisk(cluster, id);
  }
  const { incarnation } = cluster.nodes.get(id)?.disk.identity ?? { incarnation: 0 };
  const promoteTo = pickRandom(world, ["voter", "voter", "witness", null] as const) ?? null;
  return { kind: "add", id, incarnation, address: `sim:${id}`, promoteTo };
}

function takeSnapshot(nemesis: Nemesis): void {
  const node = pickSimNode(nemesis);
  const driver = node?.driver;
  driver?.guard(() => driver.snapshots.take());
}
