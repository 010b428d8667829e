import type {
  DuplexConnection,
  RawConnection,
  RawResponse,
} from "../../base/mod.ts";
import { encodeFrames, estimateFrameBytes } from "./codec.ts";
import type { Frame, HelloFrame, MessageFrame, MovedFrame } from "./frame.ts";
import type { HttpTransportLimits } from "./peer_protocol.ts";

/** The sending end of one stream: the body of a response. */
export interface OutgoingStream {
  readonly options: OutgoingStreamOptions;
  /** The destination of the bytes; null until a body or connection is attached. */
  sink: ByteSink | null;
  /** Resolves the reader's pending pull; null if there is none. */
  resolvePull: (() => void) | null;
  /** Whether this turn's frames are about to be written. */
  scheduled: boolean;
  open: boolean;
  /** Whether the hello was written. */
  helloSent: boolean;
  /** How many writes there were so far. */
  writes: number;
  /** The connection, if the peer upgraded it, and the nonce of that request. */
  upgraded: { readonly nonce: string; readonly line: DuplexConnection } | null;
  /** Whether the peer's frames arrive on the same connection. */
  isShared: boolean;
}

/** The destination of an outgoing stream's bytes. */
interface ByteSink {
  enqueue(bytes: Uint8Array<ArrayBuffer>): void;
  close(): void;
}

/** Options for {@linkcode createOutgoingStream}. */
interface OutgoingStreamOptions {
  /** The first frame. */
  readonly hello: HelloFrame;
  /** The boot id of the process that opened the stream. */
  readonly readerBootId: string;
  /** The frames to send. This stream is the queue's only consumer. */
  readonly queue: SendQueue;
  /** The maximum size of one write. */
  readonly maxChunkBytes: number;
  /** Called once, when either end has closed the stream. */
  readonly onClosed: (outgoing: OutgoingStream) => void;
}

/**
 * Makes the sending end of a stream.
 *
 * Frames leave the bounded queue only when the reader pulls, so a stalled reader cannot make memory grow.
 *
 * @param options The hello, the queue and the write size.
 * @returns The stream, without a sink yet.
 */
export function createOutgoingStream(
  options: OutgoingStreamOptions,
): OutgoingStream {
  return {
    options,
    sink: null,
    resolvePull: null,
    scheduled: false,
    open: true,
    helloSent: false,
    writes: 0,
    upgraded: null,
    isShared: false,
  };
}

/**
 * Creates the response body that the peer reads.
 *
 * @param outgoing The stream, without a sink yet.
 * @returns The body.
 */
export function createStreamBody(
  outgoing: OutgoingStream,
): ReadableStream<Uint8Array<ArrayBuffer>> {
  return new ReadableStream<Uint8Array<ArrayBuffer>>({
    start: (controller) => {
      outgoing.sink = controller;
    },
    pull: () => pullOutgoingStream(outgoing),
    cancel: () => endOutgoingStream(outgoing),
  }, { highWaterMark: 0 });
}

/**
 * Writes the stream directly to a connection instead of a response body.
 *
 * @param outgoing The stream, without a sink yet.
 * @param line The connection.
 * @returns The callbacks for the connection's events.
 */
export function attachRawConnection(
  outgoing: OutgoingStream,
  line: RawConnection,
): RawResponse {
  let hasRoom = false;
  const fill = (): void => {
    while (outgoing.open && hasRoom) {
      if (write(outgoing)) continue;
      outgoing.resolvePull = fill;
      return;
    }
  };
  outgoing.sink = {
    enqueue: (bytes) => {
      hasRoom = line.write(bytes);
    },
    close: () => line.end(),
  };
  return {
    hasRoom: () => {
      // A newer stream on the channel may have replaced this one before the connection was ready.
      if (!outgoing.open) return line.end();
      hasRoom = true;
      fill();
    },
    ended: () => endOutgoingStream(outgoing),
  };
}

/**
 * Handles the reader's pull.
 *
 * @param outgoing The stream.
 * @returns A promise for the next write, or undefined if there is no need to wait.
 */
export function pullOutgoingStream(
  outgoing: OutgoingStream,
): Promise<void> | undefined {
  if (!outgoing.open || write(outgoing)) return;
  return new Promise<void>((resolve) => {
    outgoing.resolvePull = resolve;
  });
}

/**
 * Schedules a write. Frames queued in the same turn are sent together.
 *
 * @param outgoing The stream.
 */
export function wakeOutgoingStream(outgoing: OutgoingStream): void {
  if (outgoing.scheduled || outgoing.resolvePull === null) return;
  outgoing.scheduled = true;
  queueMicrotask(() => flush(outgoing));
}

/**
 * Handles the reader's disconnect, and drops the queued frames.
 *
 * @param outgoing The stream.
 */
export function endOutgoingStream(outgoing: OutgoingStream): void {
  if (!outgoing.open) return;
  outgoing.open = false;
  outgoing.options.queue.clear();
  outgoing.resolvePull?.();
  outgoing.resolvePull = null;
  outgoing.options.onClosed(outgoing);
}

/**
 * Closes the stream and drops the queued frames.
 *
 * @param outgoing The stream.
 */
export function closeOutgoingStream(outgoing: OutgoingStream): void {
  if (!outgoing.open) return;
  endOutgoingStream(outgoing);
  outgoing.sink?.close();
}

/**
 * Leaves the stream's connection without losing a frame: the reader gets all that was written, and then `moved`.
 *
 * @param outgoing An open stream whose hello was written.
 * @param moved Where the reader goes on.
 * @returns The stream that continues it with the same queue, without a sink yet.
 */
export function moveOutgoingStream(
  outgoing: OutgoingStream,
  moved: MovedFrame,
): OutgoingStream {
  outgoing.open = false;
  outgoing.sink?.enqueue(encodeFrames([moved]));
  outgoing.sink?.close();
  outgoing.resolvePull?.();
  const next = createOutgoingStream(outgoing.options);
  return { ...next, helloSent: true, writes: outgoing.writes, isShared: true };
}

function flush(outgoing: OutgoingStream): void {
  outgoing.scheduled = false;
  const answer = outgoing.resolvePull;
  if (!outgoing.open || answer === null) return;
  if (outgoing.options.queue.length() === 0) return;
  // Clear it first: enqueue() can run the reader synchronously, and the reader can cancel.
  outgoing.resolvePull = null;
  write(outgoing);
  answer();
}

/** Writes the hello or the next queued frames. Returns whether it wrote anything. */
function write(outgoing: OutgoingStream): boolean {
  const { hello, queue, maxChunkBytes } = outgoing.options;
  if (outgoing.helloSent && queue.length() === 0) return false;
  const frames = outgoing.helloSent ? queue.take(maxChunkBytes) : [hello];
  outgoing.helloSent = true;
  outgoing.writes += 1;
  outgoing.sink?.enqueue(encodeFrames(frames));
  return true;
}

/** The capacity of a {@linkcode SendQueue}. */
interface SendQueueLimits {
  readonly maxBytes: number;
  readonly maxMessages: number;
  readonly maxUrgentMessages: number;
}

/** The frames queued for one stream. */
export interface SendQueue {
  /**
   * Adds a frame. Urgent frames (votes, heartbeats) are sent before ordered ones. At its limit, the urgent queue
   * drops its oldest frame, and the ordered queue drops the new one.
   */
  offer(frame: Frame): void;
  /** Takes frames out, about `maxBytes` of them and at least one if there is any. */
  take(maxBytes: number): Frame[];
  /** Drops everything. */
  clear(): void;
  /** Returns how many frames wait. */
  length(): number;
  /** Returns the size of the queued ordered frames. */
  bytes(): number;
  /** Returns how many messages were dropped so far. */
  dropped(): number;
}

const IN_ORDER: ReadonlySet<MessageFrame["message"]["kind"]> = new Set([
  "append",
  "append_response",
  "snapshot_chunk",
  "snapshot_response",
  "forward",
  "forward_refused",
]);

function isUrgent(frame: Frame): boolean {
  return frame.type !== "message" || !IN_ORDER.has(frame.message.kind);
}

function countMessages(frames: readonly Frame[]): number {
  return frames.filter((frame) => frame.type === "message").length;
}

/**
 * Makes an empty queue.
 *
 * @param limits The capacity.
 * @returns The queue.
 */
export function createSendQueue(limits: SendQueueLimits): SendQueue {
  let urgent: Frame[] = [];
  let ordered: Frame[] = [];
  let orderedBytes = 0;
  let dropped = 0;

  function offerUrgent(frame: Frame): void {
    urgent.push(frame);
    if (urgent.length <= limits.maxUrgentMessages) return;
    dropped += countMessages(urgent.splice(0, 1));
  }

  function offerOrdered(frame: Frame): void {
    const weight = estimateFrameBytes(frame);
    if (
      ordered.length >= limits.maxMessages ||
      orderedBytes + weight > limits.maxBytes
    ) {
      dropped += 1;
      return;
    }
    ordered.push(frame);
    orderedBytes += weight;
  }

  function takeFrom(frames: Frame[], maxBytes: number): [Frame[], number] {
    let count = 0;
    let sum = 0;
    for (const frame of frames) {
      const weight = estimateFrameBytes(frame);
      if (count > 0 && sum + weight > maxBytes) break;
      count += 1;
      sum += weight;
      if (sum >= maxBytes) break;
    }
    return [frames.splice(0, count), sum];
  }

  return {
    offer: (frame) =>
      isUrgent(frame) ? offerUrgent(frame) : offerOrdered(frame),
    take: (maxBytes) => {
      const [first, urgentBytes] = takeFrom(urgent, maxBytes);
      if (urgentBytes >= maxBytes) return first;
      const [rest, takenBytes] = takeFrom(ordered, maxBytes - urgentBytes);
      orderedBytes -= takenBytes;
      return [...first, ...rest];
    },
    clear: () => {
      dropped += countMessages(urgent) + countMessages(ordered);
      urgent = [];
      ordered = [];
      orderedBytes = 0;
    },
    length: () => urgent.length + ordered.length,
    bytes: () => orderedBytes,
    dropped: () => dropped,
  };
}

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
