import type {
  DuplexConnection,
  RawConnection,
  RawResponse,
} from "../../base/mod.ts";
import { encodeFrames } from "./encode.ts";
import type { HelloFrame, MovedFrame } from "./frame.ts";
import type { SendQueue } from "./queue.ts";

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
export interface ByteSink {
  enqueue(bytes: Uint8Array<ArrayBuffer>): void;
  close(): void;
}

/** Options for {@linkcode createOutgoingStream}. */
export interface OutgoingStreamOptions {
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
