import { invariant } from "../../base/mod.ts";
import type { Message, NodeId } from "../core/mod.ts";
import type { HostAndPort } from "./address.ts";
import {
  closeLane,
  createLane,
  type Lane,
  openLane,
  sendOn,
  tickLane,
} from "./channel.ts";
import type { PeerContext } from "./context.ts";
import { withDeadline } from "./deadline.ts";
import { frameWeightBytes } from "./encode.ts";
import type { PeerFault } from "./fault.ts";
import {
  closeEdge,
  createEdge,
  type Edge,
  passIn,
  passOut,
  reachAcross,
  setEdgeFault,
} from "./fault_injector.ts";
import type { Frame, HelloFrame } from "./frame.ts";
import type { Outlet } from "./outgoing_stream.ts";
import type { LaneName } from "./peer_protocol.ts";
import {
  createReceiver,
  hurryReceiver,
  moveReceiver,
  noteTurnedAway,
  type Receiver,
  tickReceiver,
} from "./receiver.ts";
import {
  type Courier,
  createCourier,
  sendByCourier,
} from "./request_sender.ts";
import { createTasks, type Tasks } from "./tasks.ts";

/** One peer: the streams in both directions, and their counters. */
export interface Peer {
  readonly context: PeerContext;
  readonly id: NodeId;
  readonly edge: Edge;
  readonly stopping: AbortController;
  readonly tasks: Tasks;
  /** The sending side, by channel. */
  readonly lanes: Readonly<Record<LaneName, Lane>>;
  /** The receiving side. */
  readonly receiver: Receiver;
  readonly courier: Courier;
  /** The peer's address; null for a node that only calls this one. */
  address: HostAndPort | null;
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
 * @param fault The injected fault, or null.
 * @returns The peer.
 */
export function createPeer(
  context: PeerContext,
  id: NodeId,
  fault: Required<PeerFault> | null,
): Peer {
  const stopping = new AbortController();
  const tasks = createTasks();
  const edge = createEdge(context, fault);
  const shared = { context, peer: id, edge, tasks };
  const receiver = createReceiver({
    ...shared,
    onMessage: (message) => deliver(peer, message),
    onNote: (data) => {
      if (!stopping.signal.aborted) context.onNote(id, data);
    },
    answer: (frame) => sendControl(peer, frame),
  });
  const courier = createCourier({
    ...shared,
    stopping: stopping.signal,
    onTurnedAway: ({ reason, message }) =>
      noteTurnedAway(receiver, reason, message),
  });
  const peer: Peer = {
    context,
    id,
    edge,
    stopping,
    tasks,
    lanes: createLanes(context, edge),
    receiver,
    courier,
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
export function movePeer(peer: Peer, address: HostAndPort | null): void {
  const isSame = address?.hostname === peer.address?.hostname &&
    address?.port === peer.address?.port;
  if (peer.stopping.signal.aborted || isSame) return;
  peer.address = address;
  moveReceiver(peer.receiver, address);
}

/**
 * Accepts a stream that the peer opened, and closes the channel's previous one.
 *
 * @param peer The peer.
 * @param lane The stream's channel.
 * @param hello The first frame to send.
 * @returns The stream's sending end.
 */
export function acceptStream(
  peer: Peer,
  lane: LaneName,
  hello: HelloFrame,
): Outlet {
  if (lane === "main") hurryReceiver(peer.receiver);
  return openLane(peer.lanes[lane], hello);
}

/**
 * Receives a message that arrived in an HTTP request.
 *
 * @param peer The peer that sent it.
 * @param message The message.
 */
export function takeRequest(peer: Peer, message: Message): void {
  passIn(peer.edge, { type: "message", message }, peer, deliverFrame);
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
  if (frameWeightBytes(frame) > maxFrameBytes) {
    peer.droppedMessages += 1;
    const why = `Dropped one ${message.kind} over ${maxFrameBytes} bytes`;
    return peer.context.onTrouble(peer.id, why);
  }
  passOut(peer.edge, frame, peer, route);
}

/**
 * Sends a note, or drops it if no stream is established.
 *
 * @param peer The peer.
 * @param data The application's payload.
 */
export function noteToPeer(peer: Peer, data: Uint8Array): void {
  invariant(
    data.length <= peer.context.limits.maxNoteBytes,
    `a note has at most ${peer.context.limits.maxNoteBytes} bytes, got ${data.length}`,
  );
  if (!peer.stopping.signal.aborted) sendControl(peer, { type: "note", data });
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
  tickLane(peer.lanes.main, nowMs);
  tickLane(peer.lanes.bulk, nowMs);
  askForBulk(peer);
  tickReceiver(peer.receiver);
}

/**
 * Sets the injected fault for the peer.
 *
 * @param peer The peer.
 * @param fault The fault, or null.
 */
export function setPeerFault(
  peer: Peer,
  fault: Required<PeerFault> | null,
): void {
  setEdgeFault(peer.edge, fault);
  if (!fault?.cutOut) return;
  peer.lanes.main.queue.clear();
  peer.lanes.bulk.queue.clear();
}

/**
 * Closes the outgoing streams to the peer.
 *
 * @param peer The peer.
 */
export function endLanes({ lanes }: Peer): void {
  closeLane(lanes.main);
  closeLane(lanes.bulk);
}

/**
 * Whether the peer can be removed from the table.
 *
 * @param peer The peer.
 * @returns True if it has no address, no outgoing stream and no running task.
 */
export function isForgotten({ address, lanes, tasks }: Peer): boolean {
  return address === null && !isOpen(lanes.main) && !isOpen(lanes.bulk) &&
    tasks.count() === 0;
}

/**
 * Ends all streams and calls.
 *
 * @param peer The peer.
 */
export async function stopPeer(peer: Peer): Promise<void> {
  peer.stopping.abort();
  closeEdge(peer.edge);
  moveReceiver(peer.receiver, null);
  endLanes(peer);
  await peer.tasks.settled();
}

function createLanes(
  { limits }: PeerContext,
  edge: Edge,
): Readonly<Record<LaneName, Lane>> {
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
    main: createLane(limits, main, edge),
    bulk: createLane(limits, bulk, edge),
  };
}

function isOpen(lane: Lane): boolean {
  return lane.outlet !== null;
}

function deliverFrame(peer: Peer, frame: Frame): void {
  if (frame.type === "message") deliver(peer, frame.message);
}

function deliver(peer: Peer, message: Message): void {
  if (peer.stopping.signal.aborted) return;
  peer.receivedMessages += 1;
  peer.context.events.message(message);
}

/** Sends a frame on the main channel, on the bulk channel or in a request. */
function route(peer: Peer, frame: Frame): void {
  const { main } = peer.lanes;
  if (frame.type !== "message") {
    if (isOpen(main)) sendOn(main, frame);
    return;
  }
  const { message } = frame;
  if (message.kind === "snapshot_chunk") return sendBulk(peer, frame);
  if (isOpen(main)) return sendOn(main, frame);
  sendByCourier(peer.courier, peer.address, message);
}

function sendBulk(peer: Peer, frame: Frame): void {
  const { main, bulk } = peer.lanes;
  if (!isOpen(bulk) && !isOpen(main)) {
    peer.droppedMessages += 1;
    return;
  }
  const isFirst = bulk.queue.length() === 0;
  sendOn(bulk, frame);
  if (isFirst) askForBulk(peer);
}

function askForBulk(peer: Peer): void {
  const { bulk } = peer.lanes;
  if (isOpen(bulk) || bulk.queue.length() === 0) return;
  sendControl(peer, { type: "want_bulk" });
}

function sendControl(peer: Peer, frame: Frame): void {
  passOut(peer.edge, frame, peer, route);
}

async function probe(peer: Peer, address: HostAndPort): Promise<void> {
  const { context, id, edge } = peer;
  peer.probing = true;
  const reached = await withDeadline(
    context.clock,
    context.limits.probeTimeoutMs,
    peer.stopping.signal,
    (signal) => reachAcross(edge, address, signal),
  );
  peer.probing = false;
  if (peer.stopping.signal.aborted) return;
  if (reached.kind === "refused") context.events.gone(id);
  else context.events.present(id);
}
