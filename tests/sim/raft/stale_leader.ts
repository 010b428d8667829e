import { lastIndex } from "../../../raft/mod.ts";
import { startBackgroundReads } from "./clients.ts";
import { findSimLeader, type Nemesis, partitionSimNode, restartSimNode, scheduleFault } from "./nemesis.ts";
import { healNetwork, setRaftLinkCut } from "./network.ts";
import type { SimNode } from "./node.ts";
import { chance, pickRandom, randomBetween } from "./world.ts";

/**
 * Elects a new leader without the old leader's knowledge, so that any read that the old leader serves is stale. Reads
 * are sent to all nodes meanwhile.
 */
export function deposeLeader(nemesis: Nemesis): void {
  const { cluster } = nemesis;
  const leader = findSimLeader(cluster);
  const others = [...cluster.nodes.values()].filter((it) => it !== leader);
  const successor = pickRandom(cluster.world, others);
  const way = pickRandom(cluster.world, TAKEOVERS);
  if (!leader || !successor || !way) return;
  // Most scenarios need the other nodes to reach each other.
  if (chance(cluster.world, 0.8)) healNetwork(cluster.network);
  way({ nemesis, leader, successor, others });
}

const TAKEOVERS: readonly ((takeover: Takeover) => void)[] = [
  (takeover): void => byTransfer(takeover),
  byLateTransfer,
  byLateResponses,
  byRestartedReader,
  byElection,
  byQuietElection,
];

/** How many milliseconds a transfer waits for its target to catch up. */
const CATCH_UP_TRIES = 300;
/** More entries than the clients commit in a few election timeouts. */
const LONG_TAIL_ENTRIES = 200;

interface Takeover {
  readonly nemesis: Nemesis;
  readonly leader: SimNode;
  readonly successor: SimNode;
  readonly others: readonly SimNode[];
}

/** The leader starts a transfer and then receives no more messages. */
function byTransfer(takeover: Takeover, leftTries: number = CATCH_UP_TRIES): void {
  const { nemesis, leader, successor } = takeover;
  const { cluster } = nemesis;
  const { world } = cluster;
  if (!isCaughtUp(leader, successor) && leftTries > 0) {
    scheduleFault(nemesis, 1, () => byTransfer(takeover, leftTries - 1));
    return;
  }
  transferLeadership(leader, successor);
  scheduleFault(nemesis, randomBetween(world, 0, 2), () => {
    partitionSimNode(cluster, leader, "in");
    startBackgroundReads(cluster);
  });
  scheduleFault(nemesis, randomBetween(world, 4, 500), () => partitionSimNode(cluster, leader));
}

/** Checks whether the successor has the leader's whole log, so that a transfer needs no response from it. */
function isCaughtUp({ driver }: SimNode, successor: SimNode): boolean {
  const match = driver?.core.leader?.progress.get(successor.id)?.match;
  return driver !== null && match === lastIndex(driver.core.log);
}

/** The request to campaign arrives seconds late, after the leader has abandoned the transfer. */
function byLateTransfer({ nemesis, leader, successor }: Takeover): void {
  const { cluster } = nemesis;
  const { network } = cluster;
  const { tardyRatio } = network;
  network.tardyRatio = 1;
  transferLeadership(leader, successor);
  scheduleFault(nemesis, 1, () => network.tardyRatio = tardyRatio);
  for (const startMs of [1100, 2100, 3100, 4100, 5100]) {
    scheduleFault(nemesis, startMs, () => {
      partitionSimNode(cluster, leader, "both");
      startBackgroundReads(cluster, 800);
    });
    scheduleFault(nemesis, startMs + 700, () => healNetwork(network));
  }
}

/** Responses arrive seconds late, so the leader seems to still have followers. */
function byLateResponses({ nemesis, leader }: Takeover): void {
  const { cluster } = nemesis;
  const { world, network } = cluster;
  network.tardyRatio = 0.5;
  scheduleFault(nemesis, randomBetween(world, 300, 1500), () => {
    partitionSimNode(cluster, leader, "both");
    network.tardyRatio = 0;
    startBackgroundReads(cluster, 4000);
  });
}

/** A reading node restarts twice, so that responses to its previous process seem to match its new requests. */
function byRestartedReader({ nemesis, successor }: Takeover): void {
  const { cluster } = nemesis;
  const { world, network } = cluster;
  network.tardyRatio = 0.5;
  restartSimNode(nemesis, successor);
  startBackgroundReads(cluster);
  scheduleFault(nemesis, randomBetween(world, 100, 1000), () => {
    restartSimNode(nemesis, successor);
    startBackgroundReads(cluster);
  });
  scheduleFault(nemesis, 2000, () => network.tardyRatio = 0);
}

/** An up-to-date successor campaigns while the others may still stick to the leader, or have restarted. */
function byElection({ nemesis, leader, successor, others }: Takeover): void {
  const { cluster } = nemesis;
  const { world } = cluster;
  partitionSimNode(cluster, leader, "both");
  startBackgroundReads(cluster);
  // A restarted process knows no leader, so it may campaign at once.
  restartSimNode(nemesis, successor);
  if (chance(world, 0.5)) {
    for (const other of others) {
      if (other !== successor) restartSimNode(nemesis, other);
    }
  }
  campaignRepeatedly(nemesis, successor);
}

/** Leader stickiness has expired on the successor, which was cut off, but not on the other followers. */
function byQuietElection({ nemesis, leader, successor }: Takeover): void {
  const { cluster } = nemesis;
  const { world, network } = cluster;
  cluster.quietUntilMs = world.nowMs + 1500;
  scheduleFault(nemesis, 50, () => {
    setRaftLinkCut(network, leader.id, successor.id, true);
    setRaftLinkCut(network, successor.id, leader.id, true);
  });
  scheduleFault(nemesis, 1450, () => {
    partitionSimNode(cluster, leader, "both");
    startBackgroundReads(cluster);
    campaignRepeatedly(nemesis, successor);
  });
}

/** Campaigns repeatedly, to win as soon as the voters allow it. */
function campaignRepeatedly(nemesis: Nemesis, successor: SimNode): void {
  const { world } = nemesis.cluster;
  for (let delayMs = 8; delayMs < 1200; delayMs += randomBetween(world, 10, 60)) {
    scheduleFault(nemesis, delayMs, () => campaign(successor));
  }
}

function transferLeadership(leader: SimNode, successor: SimNode): void {
  if (!leader.driver) return;
  leader.driver.enqueue({ kind: "transfer", target: successor.id });
}

function campaign({ driver }: SimNode): void {
  if (driver && driver.core.leaderId === 0) {
    driver.enqueue({ kind: "campaign" });
  }
}

/**
 * A leader is cut off and goes on appending, while a successor commits fewer entries. When the successor dies, the
 * former leader has the longest log, but not the newest (paper §5.4.1).
 */
export function returnWithLongerLog(nemesis: Nemesis): void {
  const { cluster } = nemesis;
  const former = findSimLeader(cluster);
  if (!former?.driver) return;
  healNetwork(cluster.network);
  partitionSimNode(cluster, former, "both");
  const data = new TextEncoder().encode('{"kind":"mark","mark":0}');
  for (let count = 0; count < LONG_TAIL_ENTRIES; count++) {
    former.driver.proposals.add({ kind: "custom", data }, cluster.options.electionTimeoutMs, () => {});
  }
  scheduleFault(nemesis, randomBetween(cluster.world, 1500, 2500), () => {
    const successor = findSimLeader(cluster);
    if (!successor || successor === former) return;
    restartSimNode(nemesis, successor, 1500);
    healNetwork(cluster.network);
    campaignRepeatedly(nemesis, former);
  });
}
