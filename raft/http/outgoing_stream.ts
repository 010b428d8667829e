import type { RawAnswer, RawLine } from "../../base/mod.ts";
import { encodeFrames } from "./encode.ts";
import type { HelloFrame } from "./frame.ts";
import type { SendQueue } from "./queue.ts";

/** The sending end of one stream: the body of a response. */
export interface Outlet {
  readonly options: OutletOptions;
  /** The destination of the bytes; null until a body or connection is attached. */
  sink: OutletSink | null;
  /** Resolves the reader's pending pull; null if there is none. */
  answerPull: (() => void) | null;
  /** Whether this turn's frames are about to be written. */
  scheduled: boolean;
  open: boolean;
  /** Whether the hello was written. */
  greeted: boolean;
  /** How many writes there were so far. */
  writes: number;
}

/** The destination of an outgoing stream's bytes. */
export interface OutletSink {
  enqueue(bytes: Uint8Array<ArrayBuffer>): void;
  close(): void;
}

/** Options for {@linkcode createOutlet}. */
export interface OutletOptions {
  /** The first frame. */
  readonly hello: HelloFrame;
  /** The frames to send. This stream is the queue's only consumer. */
  readonly queue: SendQueue;
  /** The maximum size of one write. */
  readonly maxChunkBytes: number;
  /** Called once, when either end has closed the stream. */
  readonly onClosed: () => void;
}

/**
 * Makes the sending end of a stream.
 *
 * Frames leave the bounded queue only when the reader pulls, so a stalled reader cannot make memory grow.
 *
 * @param options The hello, the queue and the write size.
 * @returns The stream, without a sink yet.
 */
export function createOutlet(options: OutletOptions): Outlet {
  return {
    options,
    sink: null,
    answerPull: null,
    scheduled: false,
    open: true,
    greeted: false,
    writes: 0,
  };
}

/**
 * Creates the response body that the peer reads.
 *
 * @param outlet The stream, without a sink yet.
 * @returns The body.
 */
export function bodyOf(
  outlet: Outlet,
): ReadableStream<Uint8Array<ArrayBuffer>> {
  return new ReadableStream<Uint8Array<ArrayBuffer>>({
    start: (controller) => {
      outlet.sink = controller;
    },
    pull: () => pullOutlet(outlet),
    cancel: () => endOutlet(outlet),
  }, { highWaterMark: 0 });
}

/**
 * Writes the stream directly to a connection instead of a response body.
 *
 * @param outlet The stream, without a sink yet.
 * @param line The connection.
 * @returns The callbacks for the connection's events.
 */
export function beginOn(outlet: Outlet, line: RawLine): RawAnswer {
  let hasRoom = false;
  const fill = (): void => {
    while (outlet.open && hasRoom) {
      if (write(outlet)) continue;
      outlet.answerPull = fill;
      return;
    }
  };
  outlet.sink = {
    enqueue: (bytes) => {
      hasRoom = line.write(bytes);
    },
    close: () => line.end(),
  };
  return {
    hasRoom: () => {
      // A newer stream on the channel may have replaced this one before the connection was ready.
      if (!outlet.open) return line.end();
      hasRoom = true;
      fill();
    },
    ended: () => endOutlet(outlet),
  };
}

/**
 * Handles the reader's pull.
 *
 * @param outlet The stream.
 * @returns A promise for the next write, or undefined if there is no need to wait.
 */
export function pullOutlet(outlet: Outlet): Promise<void> | undefined {
  if (!outlet.open || write(outlet)) return;
  return new Promise<void>((resolve) => {
    outlet.answerPull = resolve;
  });
}

/**
 * Schedules a write. Frames queued in the same turn are sent together.
 *
 * @param outlet The stream.
 */
export function wakeOutlet(outlet: Outlet): void {
  if (outlet.scheduled || outlet.answerPull === null) return;
  outlet.scheduled = true;
  queueMicrotask(() => flush(outlet));
}

/**
 * Handles the reader's disconnect, and drops the queued frames.
 *
 * @param outlet The stream.
 */
export function endOutlet(outlet: Outlet): void {
  if (!outlet.open) return;
  outlet.open = false;
  outlet.options.queue.clear();
  outlet.answerPull?.();
  outlet.answerPull = null;
  outlet.options.onClosed();
}

/**
 * Closes the stream and drops the queued frames.
 *
 * @param outlet The stream.
 */
export function closeOutlet(outlet: Outlet): void {
  if (!outlet.open) return;
  endOutlet(outlet);
  outlet.sink?.close();
}

function flush(outlet: Outlet): void {
  outlet.scheduled = false;
  const answer = outlet.answerPull;
  if (!outlet.open || answer === null) return;
  if (outlet.options.queue.length() === 0) return;
  // Clear it first: enqueue() can run the reader synchronously, and the reader can cancel.
  outlet.answerPull = null;
  write(outlet);
  answer();
}

/** Writes the hello or the next queued frames. Returns whether it wrote anything. */
function write(outlet: Outlet): boolean {
  const { hello, queue, maxChunkBytes } = outlet.options;
  if (outlet.greeted && queue.length() === 0) return false;
  const frames = outlet.greeted ? queue.take(maxChunkBytes) : [hello];
  outlet.greeted = true;
  outlet.writes += 1;
  outlet.sink?.enqueue(encodeFrames(frames));
  return true;
}
