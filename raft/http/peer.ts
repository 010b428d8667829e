import {
  createTasks,
  type HostPort,
  invariant,
  probePort,
  type Tasks,
  withDeadline,
} from "../../base/mod.ts";
import type { Message, NodeId } from "../core/mod.ts";
import {
  type Channel,
  closeChannel,
  createChannel,
  openChannel,
  sendOnChannel,
  tickChannel,
} from "./channel.ts";
import type { PeerContext } from "./context.ts";
import { estimateFrameBytes } from "./encode.ts";
import type { Frame, HelloFrame } from "./frame.ts";
import type { OutgoingStream } from "./outgoing_stream.ts";
import type { ChannelName } from "./peer_protocol.ts";
import {
  createReceiver,
  type Receiver,
  reconnectReceiver,
  reportHandshakeRefusal,
  setReceiverAddress,
  tickReceiver,
} from "./receiver.ts";
import {
  createRequestSender,
  type RequestSender,
  sendInRequest,
} from "./request_sender.ts";
import { takeUpgraded, tickUpgrade } from "./upgrade.ts";

/** One peer: the streams in both directions, and their counters. */
export interface Peer {
  readonly context: PeerContext;
  readonly id: NodeId;
  readonly stopping: AbortController;
  readonly tasks: Tasks;
  /** The sending side, by channel. */
  readonly channels: Readonly<Record<ChannelName, Channel>>;
  /** The receiving side. */
  readonly receiver: Receiver;
  readonly requestSender: RequestSender;
  /** The peer's address; null for a node that only calls this one. */
  address: HostPort | null;
  /** Whether a probe is under way. */
  probing: boolean;
  /** The number of messages dropped before they reached a channel or the request sender. */
  droppedMessages: number;
  receivedMessages: number;
}

/**
 * Creates a peer without an address.
 *
 * @param context The shared dependencies.
 * @param id Its id.
 * @returns The peer.
 */
export function createPeer(
  context: PeerContext,
  id: NodeId,
): Peer {
  const stopping = new AbortController();
  const tasks = createTasks();
  const shared = { context, peer: id, tasks };
  const receiver = createReceiver({
    ...shared,
    onMessage: (message) => receiveFromPeer(peer, message),
    onNote: (data) => {
      if (!stopping.signal.aborted) context.onNote(id, data);
    },
    answer: (frame) => route(peer, frame),
    takeUpgraded: (nonce) => takeUpgraded(peer.channels.main, nonce),
  });
  const sender = createRequestSender({
    ...shared,
    stopping: stopping.signal,
    onRefused: ({ reason, message }) =>
      reportHandshakeRefusal(receiver, reason, message),
  });
  const peer: Peer = {
    context,
    id,
    stopping,
    tasks,
    channels: createChannels(context),
    receiver,
    requestSender: sender,
    address: null,
    probing: false,
    droppedMessages: 0,
    receivedMessages: 0,
  };
  return peer;
}

/**
 * Sets the peer's address, and reconnects if it changed.
 *
 * @param peer The peer.
 * @param address The address; null if the peer is no longer a member.
 */
export function setPeerAddress(peer: Peer, address: HostPort | null): void {
  const isSame = address?.host === peer.address?.host &&
    address?.port === peer.address?.port;
  if (peer.stopping.signal.aborted || isSame) return;
  peer.address = address;
  setReceiverAddress(peer.receiver, address);
}

/**
 * Accepts a stream that the peer opened, and closes the channel's previous one.
 *
 * @param peer The peer.
 * @param channel The stream's channel.
 * @param hello The first frame to send.
 * @param readerBootId The boot id in the peer's request.
 * @returns The stream's sending end.
 */
export function acceptStream(
  peer: Peer,
  channel: ChannelName,
  hello: HelloFrame,
  readerBootId: string,
): OutgoingStream {
  if (channel === "main") reconnectReceiver(peer.receiver);
  return openChannel(peer.channels[channel], hello, readerBootId);
}

/**
 * Receives a message, from a stream or an HTTP request.
 *
 * @param peer The peer that sent it.
 * @param message The message.
 */
export function receiveFromPeer(peer: Peer, message: Message): void {
  if (peer.stopping.signal.aborted) return;
  peer.receivedMessages += 1;
  peer.context.events.message(message);
}

/**
 * Sends a message without waiting, or drops it.
 *
 * @param peer The peer.
 * @param message The message.
 */
export function sendToPeer(peer: Peer, message: Message): void {
  if (peer.stopping.signal.aborted) return;
  const frame: Frame = { type: "message", message };
  const { maxFrameBytes } = peer.context.limits;
  if (estimateFrameBytes(frame) > maxFrameBytes) {
    peer.droppedMessages += 1;
    const why = `Dropped one ${message.kind} over ${maxFrameBytes} bytes`;
    return peer.context.onTrouble(peer.id, why);
  }
  route(peer, frame);
}

/**
 * Sends a note, or drops it if no stream is established.
 *
 * @param peer The peer.
 * @param data The application's payload.
 */
export function sendNoteToPeer(peer: Peer, data: Uint8Array): void {
  invariant(
    data.length <= peer.context.limits.maxNoteBytes,
    `a note has at most ${peer.context.limits.maxNoteBytes} bytes, got ${data.length}`,
  );
  if (!peer.stopping.signal.aborted) route(peer, { type: "note", data });
}

/**
 * Probes whether the peer's process is gone, and emits `gone` or `present`.
 *
 * @param peer The peer.
 */
export function probePeer(peer: Peer): void {
  const { address, context, id, tasks } = peer;
  if (peer.stopping.signal.aborted || peer.probing) return;
  if (address === null) return context.events.present(id);
  tasks.own(probe(peer, address));
}

/**
 * Runs the periodic work of channels and streams. Call it every `pingIntervalMs`.
 *
 * @param peer The peer.
 */
export function tickPeer(peer: Peer): void {
  const nowMs = peer.context.clock.nowMs();
  tickUpgrade(peer.channels.main, peer.receiver);
  tickChannel(peer.channels.main, nowMs);
  tickChannel(peer.channels.bulk, nowMs);
  askForBulk(peer);
  tickReceiver(peer.receiver);
}

/**
 * Closes the outgoing streams to the peer.
 *
 * @param peer The peer.
 */
export function closeChannels({ channels }: Peer): void {
  closeChannel(channels.main);
  closeChannel(channels.bulk);
}

/**
 * Whether the peer can be removed from the table.
 *
 * @param peer The peer.
 * @returns True if it has no address, no outgoing stream and no running task.
 */
export function isPeerUnused({ address, channels, tasks }: Peer): boolean {
  return address === null && !isOpen(channels.main) && !isOpen(channels.bulk) &&
    tasks.count() === 0;
}

/**
 * Ends all streams and calls.
 *
 * @param peer The peer.
 */
export async function stopPeer(peer: Peer): Promise<void> {
  peer.stopping.abort();
  setReceiverAddress(peer.receiver, null);
  closeChannels(peer);
  await peer.tasks.settled();
}

function createChannels(
  { limits }: PeerContext,
): Readonly<Record<ChannelName, Channel>> {
  const { maxUrgentMessages } = limits;
  const main = {
    maxBytes: limits.maxQueueBytes,
    maxMessages: limits.maxQueueMessages,
    maxUrgentMessages,
  };
  const bulk = {
    maxBytes: limits.maxBulkQueueBytes,
    maxMessages: limits.maxBulkQueueMessages,
    maxUrgentMessages,
  };
  return {
    main: createChannel(limits, main),
    bulk: createChannel(limits, bulk),
  };
}

function isOpen(channel: Channel): boolean {
  return channel.stream !== null;
}

/** Sends a frame on the main channel, on the bulk channel or in a request. */
function route(peer: Peer, frame: Frame): void {
  const { main } = peer.channels;
  if (frame.type !== "message") {
    if (isOpen(main)) sendOnChannel(main, frame);
    return;
  }
  const { message } = frame;
  if (message.kind === "snapshot_chunk") return sendBulk(peer, frame);
  if (isOpen(main)) return sendOnChannel(main, frame);
  sendInRequest(peer.requestSender, peer.address, message);
}

function sendBulk(peer: Peer, frame: Frame): void {
  const { main, bulk } = peer.channels;
  if (!isOpen(bulk) && !isOpen(main)) {
    peer.droppedMessages += 1;
    return;
  }
  const isFirst = bulk.queue.length() === 0;
  sendOnChannel(bulk, frame);
  if (isFirst) askForBulk(peer);
}

function askForBulk(peer: Peer): void {
  const { bulk } = peer.channels;
  if (isOpen(bulk) || bulk.queue.length() === 0) return;
  route(peer, { type: "want_bulk" });
}

async function probe(peer: Peer, address: HostPort): Promise<void> {
  const { context, id } = peer;
  peer.probing = true;
  const reached = await withDeadline(
    context.clock,
    context.limits.probeTimeoutMs,
    peer.stopping.signal,
    (signal) => probePort(address, signal),
  );
  peer.probing = false;
  if (peer.stopping.signal.aborted) return;
  if (reached.kind === "refused") context.events.gone(id);
  else context.events.present(id);
}
