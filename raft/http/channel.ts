import { type Edge, passOut } from "./fault_injector.ts";
import type { Frame, HelloFrame } from "./frame.ts";
import type { HttpTransportLimits } from "./limits.ts";
import {
  closeOutlet,
  createOutlet,
  type Outlet,
  wakeOutlet,
} from "./outgoing_stream.ts";
import {
  createSendQueue,
  type SendQueue,
  type SendQueueLimits,
} from "./queue.ts";

/** One channel to one peer: a send queue, and the outgoing stream while there is one. */
export interface Lane {
  readonly limits: HttpTransportLimits;
  readonly edge: Edge;
  readonly queue: SendQueue;
  /** The sending end of the stream; null while none is established. */
  outlet: Outlet | null;
  sentSinceTick: boolean;
  ticksSincePing: number;
  /** For how many ticks the same frames have waited. */
  ticksStuck: number;
  /** How many writes there were at the last tick. */
  writesSeen: number;
}

/**
 * Creates a channel without a stream.
 *
 * @param limits The transport's limits.
 * @param queueLimits The send queue's capacity.
 * @param edge The fault injector for pings.
 * @returns The channel.
 */
export function createLane(
  limits: HttpTransportLimits,
  queueLimits: SendQueueLimits,
  edge: Edge,
): Lane {
  return {
    limits,
    edge,
    queue: createSendQueue(queueLimits),
    outlet: null,
    sentSinceTick: false,
    ticksSincePing: 0,
    ticksStuck: 0,
    writesSeen: 0,
  };
}

/**
 * Switches to the peer's new stream and closes the previous one.
 *
 * @param lane The channel.
 * @param hello The stream's first frame.
 * @returns The stream's sending end.
 */
export function openLane(lane: Lane, hello: HelloFrame): Outlet {
  if (lane.outlet !== null) closeOutlet(lane.outlet);
  lane.ticksStuck = 0;
  const outlet = createOutlet({
    hello,
    queue: lane.queue,
    maxChunkBytes: lane.limits.maxChunkBytes,
    onClosed: () => {
      if (lane.outlet === outlet) lane.outlet = null;
    },
  });
  lane.outlet = outlet;
  return outlet;
}

/**
 * Queues a frame.
 *
 * @param lane The channel.
 * @param frame The frame.
 */
export function sendOn(lane: Lane, frame: Frame): void {
  lane.queue.offer(frame);
  lane.sentSinceTick = true;
  if (lane.outlet !== null) wakeOutlet(lane.outlet);
}

/**
 * Pings an idle stream, and closes a stalled one. Call it every `pingIntervalMs`.
 *
 * @param lane The channel.
 * @param nowMs The time that a ping carries.
 */
export function tickLane(lane: Lane, nowMs: number): void {
  const { stallMs, bulkOpenMs, pingIntervalMs } = lane.limits;
  const patienceMs = lane.outlet === null ? bulkOpenMs : stallMs;
  countStuck(lane);
  if (lane.ticksStuck >= Math.ceil(patienceMs / pingIntervalMs)) {
    return closeLane(lane);
  }
  if (lane.outlet !== null) pingIdle(lane, nowMs);
}

/**
 * Closes the stream and drops the queued frames.
 *
 * @param lane The channel.
 */
export function closeLane(lane: Lane): void {
  if (lane.outlet !== null) closeOutlet(lane.outlet);
  lane.queue.clear();
}

function countStuck(lane: Lane): void {
  const writes = lane.outlet?.writes ?? 0;
  const moved = lane.queue.length() === 0 || writes !== lane.writesSeen;
  lane.writesSeen = writes;
  lane.ticksStuck = moved ? 0 : lane.ticksStuck + 1;
}

function pingIdle(lane: Lane, nowMs: number): void {
  const { rttIntervalMs, pingIntervalMs } = lane.limits;
  const rttTicks = Math.ceil(rttIntervalMs / pingIntervalMs);
  lane.ticksSincePing += 1;
  const due = !lane.sentSinceTick || lane.ticksSincePing >= rttTicks;
  if (due && lane.queue.length() === 0) {
    lane.ticksSincePing = 0;
    passOut(lane.edge, { type: "ping", sentAtMs: nowMs }, lane, sendPing);
  }
  lane.sentSinceTick = false;
}

/** The stream may have closed while the ping was delayed. */
function sendPing(lane: Lane, ping: Frame): void {
  if (lane.outlet !== null) sendOn(lane, ping);
}
