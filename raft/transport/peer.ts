import {
  createTasks,
  type DuplexConnection,
  formatHostPort,
  type HostPort,
  invariant,
  probePort,
  type Tasks,
  withDeadline,
} from "../../base/mod.ts";
import type { Message, NodeId } from "../core/mod.ts";
import { callPeer, type PeerCall } from "./call.ts";
import { encodeFrames, estimateFrameBytes } from "./codec.ts";
import type { PeerContext } from "./dialer.ts";
import { type Frame, FRAME_HEADER_BYTES, type HelloFrame } from "./frame.ts";
import {
  attachRawConnection,
  type Channel,
  closeChannel,
  createChannel,
  moveOutgoingStream,
  openChannel,
  type OutgoingStream,
  sendOnChannel,
  tickChannel,
} from "./outgoing_stream.ts";
import {
  type ChannelName,
  HandshakeRefusedError,
  MESSAGE_PATH,
  parseAddress,
} from "./peer_protocol.ts";
import {
  createReceiver,
  type Receiver,
  reconnectReceiver,
  reportHandshakeRefusal,
  setReceiverAddress,
  tickReceiver,
} from "./receiver.ts";

/** One peer: the streams in both directions, and their counters. */
interface Peer {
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
function createPeer(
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
function setPeerAddress(peer: Peer, address: HostPort | null): void {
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
function tickPeer(peer: Peer): void {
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
function closeChannels({ channels }: Peer): void {
  closeChannel(channels.main);
  closeChannel(channels.bulk);
}

/**
 * Whether the peer can be removed from the table.
 *
 * @param peer The peer.
 * @returns True if it has no address, no outgoing stream and no running task.
 */
function isPeerUnused({ address, channels, tasks }: Peer): boolean {
  return address === null && !isOpen(channels.main) && !isOpen(channels.bulk) &&
    tasks.count() === 0;
}

/**
 * Ends all streams and calls.
 *
 * @param peer The peer.
 */
async function stopPeer(peer: Peer): Promise<void> {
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

/** Sends single messages as HTTP requests while there is no stream to the peer. */
interface RequestSender {
  readonly options: RequestSenderOptions;
  /** How many requests are under way. */
  inFlight: number;
  /** How many messages were dropped so far. */
  droppedMessages: number;
}

/** Options for {@linkcode createRequestSender}. */
interface RequestSenderOptions {
  readonly context: PeerContext;
  readonly peer: NodeId;
  readonly tasks: Tasks;
  /** Aborted when the peer is stopped. */
  readonly stopping: AbortSignal;
  /** Called when the peer refuses a request. */
  readonly onRefused: (error: HandshakeRefusedError) => void;
}

const BY_REQUEST: ReadonlySet<Message["kind"]> = new Set([
  "pre_vote",
  "pre_vote_response",
  "vote",
  "vote_response",
  "timeout_now",
]);

/**
 * Creates a request sender.
 *
 * @param options The peer and the shared dependencies.
 * @returns The sender.
 */
function createRequestSender(
  options: RequestSenderOptions,
): RequestSender {
  return { options, inFlight: 0, droppedMessages: 0 };
}

/**
 * Sends an election message in an HTTP request. Drops any other message.
 *
 * @param sender The sender.
 * @param address The peer's address; null if unknown.
 * @param message The message.
 */
function sendInRequest(
  sender: RequestSender,
  address: HostPort | null,
  message: Message,
): void {
  const { context, peer, tasks } = sender.options;
  const { self, authenticator, wire, limits } = context;
  const may = BY_REQUEST.has(message.kind) &&
    sender.inFlight < limits.maxRequestsInFlight;
  if (!may || address === null) {
    sender.droppedMessages += 1;
    return;
  }
  const call = { self, peer, address, authenticator, wire };
  tasks.own(attempt(sender, call, message));
}

async function attempt(
  sender: RequestSender,
  call: PeerCall,
  message: Message,
): Promise<void> {
  sender.inFlight += 1;
  try {
    await postRaftMessage(sender, call, message);
  } catch (error) {
    // No retry here: the core repeats the election.
    sender.droppedMessages += 1;
    if (!(error instanceof HandshakeRefusedError)) return;
    sender.options.onRefused(error);
  } finally {
    sender.inFlight -= 1;
  }
}

async function postRaftMessage(
  { options }: RequestSender,
  call: PeerCall,
  message: Message,
): Promise<void> {
  const { context, stopping } = options;
  const frame = encodeFrames([{ type: "message", message }]);
  const body = frame.slice(FRAME_HEADER_BYTES);
  const post = { method: "POST", path: MESSAGE_PATH, body } as const;
  await withDeadline(
    context.clock,
    context.limits.requestTimeoutMs,
    stopping,
    async (signal) => {
      const connection = await call.wire.dial(call.address, "h2", signal);
      try {
        const answer = await callPeer(call, post, connection, signal);
        await answer.response.body?.cancel();
      } finally {
        connection.close();
      }
    },
  );
}

// Puts the two main streams of a pair of nodes on one connection.
//
// Each node opens its stream as ever. The node with the lower id asks for `Upgrade: pgraft-raft` on its own. When both
// streams stand, it writes `moved` to the other one, closes that connection, and sends on the upgraded one. Its peer
// reads up to `moved` and goes on there, so no frame is lost or overtaken.
//
// - Simultaneous calls need no winner: only one of the two connections can be upgraded.
// - A node still hears only the process that it reached at the peer's address. So a refused connection there still
//   means that this process is gone, and a copy of a member that runs elsewhere is not heard.
// - If only one node can call the other, or one does not know the upgrade, nothing moves.
// - A reader that gives up on a silent peer leaves the connection open, so one direction outlives the other. Any other
//   end of one stream closes the connection, and both nodes call again.

/**
 * Moves the outgoing stream to the connection that this node has upgraded, once both stand. Call it every
 * `pingIntervalMs`.
 *
 * @param main The main channel to a peer.
 * @param receiver The receiving side of that peer.
 */
function tickUpgrade(main: Channel, receiver: Receiver): void {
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
function takeUpgraded(
  { stream }: Channel,
  nonce: string,
): DuplexConnection | null {
  if (stream?.upgraded?.nonce !== nonce || stream.isShared) return null;
  stream.isShared = true;
  return stream.upgraded.line;
}
