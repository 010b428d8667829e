import type { Message, NodeId } from "../../../raft/mod.ts";
import { chance, randomBetween, schedule, type World } from "./world.ts";

/** The maximum delay of a late message. */
const MAX_TARDY_MS = 6000;

/** A network that loses, repeats, delays and reorders, and is cut one way or both. */
export interface RaftSimNetwork {
  readonly world: World;
  /** The blocked links, as `from>to`. */
  readonly cut: Set<string>;
  lossRatio: number;
  repeatRatio: number;
  maxDelayMs: number;
  /** The share of messages that are delayed by up to {@linkcode MAX_TARDY_MS}. */
  tardyRatio: number;
  /** Live nodes that refuse connections, as behind a rejecting firewall. */
  readonly refusing: Set<NodeId>;
  /** Delivers a message if its node is running. */
  deliver: (message: Message) => void;
  sent: number;
}

/** Makes a network without faults. */
export function createNetwork(world: World): RaftSimNetwork {
  return {
    world,
    cut: new Set(),
    lossRatio: 0,
    repeatRatio: 0,
    maxDelayMs: 2,
    tardyRatio: 0,
    refusing: new Set(),
    deliver: () => {},
    sent: 0,
  };
}

/** Whether messages pass from one node to another. */
export function isRaftLinkUp(network: RaftSimNetwork, from: NodeId, to: NodeId): boolean {
  return !network.cut.has(`${from}>${to}`);
}

/** Sends a message that may be lost, duplicated or delayed. */
export function sendSimMessage(network: RaftSimNetwork, message: Message): void {
  const { world } = network;
  network.sent += 1;
  const copies = chance(world, network.repeatRatio) ? 2 : 1;
  for (let copy = 0; copy < copies; copy++) {
    if (chance(world, network.lossRatio)) continue;
    const tardy = chance(world, network.tardyRatio);
    const maxDelayMs = tardy ? MAX_TARDY_MS : network.maxDelayMs;
    const delayMs = randomBetween(world, 0.05, maxDelayMs);
    const { from, to } = message;
    // A late message that was sent before the link was cut still arrives.
    const underWay = tardy && isRaftLinkUp(network, from, to);
    schedule(world, delayMs, () => {
      if (underWay || isRaftLinkUp(network, from, to)) network.deliver(message);
    });
  }
}

/** Cuts or restores a link in one direction. */
export function setRaftLinkCut(network: RaftSimNetwork, from: NodeId, to: NodeId, isCut: boolean): void {
  const link = `${from}>${to}`;
  if (isCut) network.cut.add(link);
  else network.cut.delete(link);
}

/** Restores all links, and ends loss, duplication and delays. */
export function healNetwork(network: RaftSimNetwork): void {
  network.cut.clear();
  network.lossRatio = 0;
  network.repeatRatio = 0;
  network.maxDelayMs = 2;
  network.tardyRatio = 0;
}
