import type { NodeId } from "../core/mod.ts";
import { parseAddress } from "./address.ts";
import type { PeerContext } from "./context.ts";
import {
  closeChannels,
  createPeer,
  isPeerUnused,
  type Peer,
  setPeerAddress,
  stopPeer,
  tickPeer,
} from "./peer.ts";

/** The table of a node's peers. */
export interface Peers {
  readonly context: PeerContext;
  /** Members, and unlisted nodes that call this one. */
  readonly byId: Map<NodeId, Peer>;
  /** The members' addresses. */
  addresses: ReadonlyMap<NodeId, string>;
}

/**
 * Makes a table without peers.
 *
 * @param context The peers' shared dependencies.
 * @returns The table.
 */
export function createPeers(context: PeerContext): Peers {
  return { context, byId: new Map(), addresses: new Map() };
}

/**
 * Returns the peer with an id, and makes it when it is new.
 *
 * @param peers The table.
 * @param id The peer's id.
 * @returns The peer; null for an unlisted node beyond `maxStrangers`.
 */
export function getOrCreatePeer(peers: Peers, id: NodeId): Peer | null {
  const known = peers.byId.get(id);
  if (known !== undefined) return known;
  if (!peers.addresses.has(id) && !hasRoomForUnlisted(peers)) return null;
  const peer = createPeer(peers.context, id);
  peers.byId.set(id, peer);
  return peer;
}

/**
 * Sets the members' addresses. This node opens streams only to them.
 *
 * @param peers The table.
 * @param addresses The addresses by id; this node's own is ignored.
 */
export function setPeerAddresses(
  peers: Peers,
  addresses: ReadonlyMap<NodeId, string>,
): void {
  peers.addresses = addresses;
  for (const [id, peer] of peers.byId) {
    if (!addresses.has(id)) setPeerAddress(peer, null);
  }
  for (const [id, address] of addresses) {
    if (id === peers.context.self.nodeId) continue;
    const peer = getOrCreatePeer(peers, id);
    if (peer !== null) setPeerAddress(peer, parseAddress(address));
  }
}

/**
 * Ticks every peer, closes the streams to removed members, and deletes unused peers. Call it every `pingIntervalMs`.
 *
 * @param peers The table.
 */
export function tickPeers({ byId, context: { keys } }: Peers): void {
  for (const [id, peer] of byId) {
    // Deferred to the tick, because a leader that removes itself still needs the responses to its last entry.
    if (keys !== null && keys.memberOf(id) === null) closeChannels(peer);
    tickPeer(peer);
    if (isPeerUnused(peer)) byId.delete(id);
  }
}

/**
 * Ends all streams and calls.
 *
 * @param peers The table.
 */
export async function stopPeers({ byId }: Peers): Promise<void> {
  await Promise.all([...byId.values()].map(stopPeer));
}

function hasRoomForUnlisted({ byId, addresses, context }: Peers): boolean {
  const strangers = [...byId.keys()].filter((id) => !addresses.has(id));
  return strangers.length < context.limits.maxStrangers;
}
