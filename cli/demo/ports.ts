/**
 * Chooses the ports of the demo's nodes, so that several demos can run on one machine.
 *
 * @module
 */
import { freePorts, listenIfFree, type Random, systemRandom } from "../../base/mod.ts";
import type { NodePorts } from "../lab/node.ts";

const PORTS_PER_NODE = 5;
/** A second loopback address. A listener there marks a port as taken, and leaves it free on 127.0.0.1. */
const RESERVATION_HOST = "127.0.0.2";

/**
 * Finds free ports that no other demo can choose. Free is not enough: a node binds its ports seconds later, and a
 * killed one leaves them free for a while.
 *
 * @param reservations Holds the ports until it is disposed of.
 */
export function reserveDemoPorts(
  count: number,
  reservations: DisposableStack,
  random: Random = systemRandom(),
): number[] {
  return freePorts(count, {
    random,
    isTaken: (port) => reservations.use(listenIfFree(port, RESERVATION_HOST)) === null,
  });
}

/** Reserves all ports of one node. */
export function reserveNodePorts(reservations: DisposableStack): NodePorts {
  const [raft = 0, api = 0, postgres = 0, readWrite = 0, readOnly = 0] = reserveDemoPorts(PORTS_PER_NODE, reservations);
  return { raft, api, postgres, readWrite, readOnly };
}
