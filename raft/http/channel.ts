import type { Frame, HelloFrame } from "./frame.ts";
import type { HttpTransportLimits } from "./limits.ts";
import {
  closeOutgoingStream,
  createOutgoingStream,
  type OutgoingStream,
  wakeOutgoingStream,
} from "./outgoing_stream.ts";
import {
  createSendQueue,
  type SendQueue,
  type SendQueueLimits,
} from "./queue.ts";

/** One channel to one peer: a send queue, and the outgoing stream while there is one. */
export interface Channel {
  readonly limits: HttpTransportLimits;
  readonly queue: SendQueue;
  /** The sending end of the stream; null while none is established. */
  stream: OutgoingStream | null;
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
 * @returns The channel.
 */
export function createChannel(
  limits: HttpTransportLimits,
  queueLimits: SendQueueLimits,
): Channel {
  return {
    limits,
    queue: createSendQueue(queueLimits),
    stream: null,
    sentSinceTick: false,
    ticksSincePing: 0,
    ticksStuck: 0,
    writesSeen: 0,
  };
}

/**
 * Switches to the peer's new stream and closes the previous one.
 *
 * @param channel The channel.
 * @param hello The stream's first frame.
 * @param readerBootId The boot id of the process that opened the stream.
 * @returns The stream's sending end.
 */
export function openChannel(
  channel: Channel,
  hello: HelloFrame,
  readerBootId: string,
): OutgoingStream {
  if (channel.stream !== null) closeOutgoingStream(channel.stream);
  channel.ticksStuck = 0;
  const outgoing = createOutgoingStream({
    hello,
    readerBootId,
    queue: channel.queue,
    maxChunkBytes: channel.limits.maxChunkBytes,
    onClosed: (closed) => {
      if (channel.stream === closed) channel.stream = null;
    },
  });
  channel.stream = outgoing;
  return outgoing;
}

/**
 * Queues a frame.
 *
 * @param channel The channel.
 * @param frame The frame.
 */
export function sendOnChannel(channel: Channel, frame: Frame): void {
  channel.queue.offer(frame);
  channel.sentSinceTick = true;
  if (channel.stream !== null) wakeOutgoingStream(channel.stream);
}

/**
 * Pings an idle stream, and closes a stalled one. Call it every `pingIntervalMs`.
 *
 * @param channel The channel.
 * @param nowMs The time that a ping carries.
 */
export function tickChannel(channel: Channel, nowMs: number): void {
  const { stallMs, bulkOpenMs, pingIntervalMs } = channel.limits;
  const patienceMs = channel.stream === null ? bulkOpenMs : stallMs;
  countStuck(channel);
  if (channel.ticksStuck >= Math.ceil(patienceMs / pingIntervalMs)) {
    return closeChannel(channel);
  }
  if (channel.stream !== null) pingIdle(channel, nowMs);
}

/**
 * Closes the stream and drops the queued frames.
 *
 * @param channel The channel.
 */
export function closeChannel(channel: Channel): void {
  if (channel.stream !== null) closeOutgoingStream(channel.stream);
  channel.queue.clear();
}

function countStuck(channel: Channel): void {
  const writes = channel.stream?.writes ?? 0;
  const moved = channel.queue.length() === 0 || writes !== channel.writesSeen;
  channel.writesSeen = writes;
  channel.ticksStuck = moved ? 0 : channel.ticksStuck + 1;
}

function pingIdle(channel: Channel, nowMs: number): void {
  const { rttIntervalMs, pingIntervalMs } = channel.limits;
  const rttTicks = Math.ceil(rttIntervalMs / pingIntervalMs);
  channel.ticksSincePing += 1;
  const due = !channel.sentSinceTick || channel.ticksSincePing >= rttTicks;
  if (due && channel.queue.length() === 0) {
    channel.ticksSincePing = 0;
    sendOnChannel(channel, { type: "ping", sentAtMs: nowMs });
  }
  channel.sentSinceTick = false;
}
