/**
 * Puts the two main streams of a pair of nodes on one connection.
 *
 * Each node opens its stream as ever. The node with the lower id asks for `Upgrade: pgraft-raft` on its own. When both
 * streams stand, it writes `moved` to the other one, closes that connection, and sends on the upgraded one. Its peer
 * reads up to `moved` and goes on there, so no frame is lost or overtaken.
 *
 * - Simultaneous calls need no winner: only one of the two connections can be upgraded.
 * - A node still hears only the process that it reached at the peer's address. So a refused connection there still
 *   means that this process is gone, and a copy of a member that runs elsewhere is not heard.
 * - If only one node can call the other, or one does not know the upgrade, nothing moves.
 * - A reader that gives up on a silent peer leaves the connection open, so one direction outlives the other. Any other
 *   end of one stream closes the connection, and both nodes call again.
 *
 * @module
 */
import type { DuplexConnection } from "../../base/mod.ts";
import { type Channel, closeChannel } from "./channel.ts";
import { attachRawConnection, moveOutgoingStream } from "./outgoing_stream.ts";
import type { Receiver } from "./receiver.ts";

/**
 * Moves the outgoing stream to the connection that this node has upgraded, once both stand. Call it every
 * `pingIntervalMs`.
 *
 * @param main The main channel to a peer.
 * @param receiver The receiving side of that peer.
 */
export function tickUpgrade(main: Channel, receiver: Receiver): void {
  const outgoing = main.stream;
  if (outgoing === null || !outgoing.helloSent) return;
  if (outgoing.isShared) {
    // A peer that is no longer heard must learn so: it then sends its votes in requests.
    if (receiver.call === null) closeChannel(main);
    return;
  }
  const incoming = receiver.main?.stream;
  if (!incoming?.opened || incoming.abort.signal.aborted) return;
  const { line, hello, upgradeNonce: nonce } = incoming.opened;
  if (nonce === null || hello.bootId !== outgoing.options.readerBootId) return;
  const moved = moveOutgoingStream(outgoing, { type: "moved", nonce });
  main.stream = moved;
  line.share((raw) => attachRawConnection(moved, raw));
}

/**
 * Returns the connection to which a peer has moved its stream.
 *
 * @param main The main channel to the peer.
 * @param nonce The nonce in the peer's `moved`.
 * @returns The connection; null if it has ended or was taken before.
 */
export function takeUpgraded(
  { stream }: Channel,
  nonce: string,
): DuplexConnection | null {
  if (stream?.upgraded?.nonce !== nonce || stream.isShared) return null;
  stream.isShared = true;
  return stream.upgraded.line;
}
