import { formatHostPort } from "../../base/mod.ts";
import type { Peer } from "./peer.ts";

/** Traffic statistics for one peer. */
export interface PeerStats {
  /** The peer's address; null for a node that only calls this one. */
  readonly address: string | null;
  /** When the incoming stream was established, by the transport's clock; null without one. */
  readonly receivingSinceMs: number | null;
  /** Roughly how long that stream has brought nothing; null without one. A live peer pings an idle stream. */
  readonly silentMs: number | null;
  /** Whether the outgoing main stream is established. */
  readonly sending: boolean;
  /** Whether the outgoing bulk stream is established. */
  readonly sendingBulk: boolean;
  /** The number of queued frames on both channels. */
  readonly queuedMessages: number;
  /** The size of the queued ordered frames. */
  readonly queuedBytes: number;
  /** The number of outgoing messages dropped. */
  readonly droppedMessages: number;
  /** The number of messages received. */
  readonly receivedMessages: number;
  /** The last round-trip time, including both event loops; null until measured. */
  readonly rttMs: number | null;
}

/**
 * Returns the traffic statistics for a peer.
 *
 * @param peer The peer.
 * @returns A copy of the current values.
 */
export function peerStatsOf(peer: Peer): PeerStats {
  const { address, receiver, requestSender: sender } = peer;
  const { main, bulk } = peer.channels;
  return {
    address: address === null ? null : formatHostPort(address),
    receivingSinceMs: receiver.sinceMs,
    silentMs: receiver.sinceMs === null
      ? null
      : (receiver.main?.stream?.ticksSinceBytes ?? 0) *
        peer.context.limits.pingIntervalMs,
    sending: main.stream !== null,
    sendingBulk: bulk.stream !== null,
    queuedMessages: main.queue.length() + bulk.queue.length(),
    queuedBytes: main.queue.bytes() + bulk.queue.bytes(),
    droppedMessages: peer.droppedMessages + sender.droppedMessages +
      main.queue.dropped() + bulk.queue.dropped(),
    receivedMessages: peer.receivedMessages,
    rttMs: receiver.rttMs,
  };
}
