import { once } from "node:events";
import {
  type DuplexConnection,
  messageOf,
  type Tasks,
} from "../../base/mod.ts";
import { type Frame, FrameError, type HelloFrame } from "./frame.ts";
import {
  createFrameDecoder,
  decodeChunk,
  type FrameDecoder,
} from "./frame_decoder.ts";
import {
  checkAddressed,
  type HandshakeFailure,
  type HandshakeOptions,
  type OpenedStream,
  openStream,
} from "./handshake.ts";

/** How a stream ended, or why its handshake failed. */
export type StreamEnd =
  | HandshakeFailure
  /** The stream was established and then ended. */
  | { readonly kind: "broken"; readonly stoodMs: number; readonly why: string };

/** The receiving end of a stream that this node opens. */
export interface IncomingStream {
  readonly options: IncomingStreamOptions;
  /** Ends the stream. */
  readonly abort: AbortController;
  /** Null until the handshake has succeeded. */
  opened: OpenedStream | null;
  // Counts ticks instead of time, so that a stalled local event loop does not make peers look silent.
  ticksSinceBytes: number;
  ticksSinceMessage: number;
}

/** Options for {@linkcode createIncomingStream}. */
export interface IncomingStreamOptions extends HandshakeOptions {
  readonly tasks: Tasks;
  /** Returns the connection that the peer upgraded with a nonce; null if it has ended. */
  readonly takeUpgraded: (nonce: string) => DuplexConnection | null;
  /** Called when the handshake succeeds. */
  readonly onEstablished: (hello: HelloFrame) => void;
  /** Receives frames whose sender and receiver were checked. */
  readonly onFrames: (frames: readonly Frame[]) => void;
}

/**
 * Makes the receiving end of a stream.
 *
 * @param options The peer and the callbacks.
 * @returns The stream; start it with `runIncomingStream`.
 */
export function createIncomingStream(
  options: IncomingStreamOptions,
): IncomingStream {
  return {
    options,
    abort: new AbortController(),
    opened: null,
    ticksSinceBytes: 0,
    ticksSinceMessage: 0,
  };
}

/**
 * Opens the stream on its own connection, and receives frames until it ends.
 *
 * @param stream The stream; it runs once.
 * @returns How it ended.
 */
export async function runIncomingStream(
  stream: IncomingStream,
): Promise<StreamEnd> {
  const { options, abort } = stream;
  try {
    const opened = await openStream(options, abort);
    if (opened.kind !== "opened") return opened;
    const sinceMs = options.clock.nowMs();
    stream.opened = opened;
    options.onEstablished(opened.hello);
    options.tasks.own(readConnections(stream, opened));
    if (!abort.signal.aborted) await once(abort.signal, "abort");
    const stoodMs = options.clock.nowMs() - sinceMs;
    return { kind: "broken", stoodMs, why: messageOf(abort.signal.reason) };
  } finally {
    end(stream, "The stream is over");
  }
}

/**
 * Closes a silent stream or an idle bulk stream. Call it every `pingIntervalMs`.
 *
 * @param stream The stream.
 */
export function tickIncomingStream(stream: IncomingStream): void {
  if (stream.opened === null) return;
  const { limits, lane: channel } = stream.options;
  const { silenceMs, bulkIdleMs, pingIntervalMs } = limits;
  stream.ticksSinceBytes += 1;
  stream.ticksSinceMessage += 1;
  if (stream.ticksSinceBytes > Math.ceil(silenceMs / pingIntervalMs)) {
    end(stream, "The peer sent no data within the timeout");
  }
  if (channel !== "bulk") return;
  if (stream.ticksSinceMessage > Math.ceil(bulkIdleMs / pingIntervalMs)) {
    end(stream, "The bulk stream was idle");
  }
}

/**
 * Closes a stream, or aborts its handshake.
 *
 * @param stream The stream.
 */
export function closeIncomingStream(stream: IncomingStream): void {
  end(stream, "The node closed the stream");
}

function end({ abort }: IncomingStream, why: string): void {
  abort.abort(new DOMException(why, "AbortError"));
}

/** Reads the stream's own connection, and then the one to which it moves. */
async function readConnections(
  stream: IncomingStream,
  { line, decoder, first }: OpenedStream,
): Promise<void> {
  const nonce = await readFrames(stream, line, decoder, first);
  line.close();
  if (nonce === null) return;
  const { takeUpgraded, limits } = stream.options;
  const next = takeUpgraded(nonce);
  if (next === null) return end(stream, "The stream moved to no connection");
  const again = await readFrames(stream, next, createFrameDecoder(limits), []);
  if (again !== null) end(stream, "The stream moved twice");
  next.end();
}

/**
 * Reads until the connection ends. A shared connection outlives this stream, because this node still sends on it.
 * What arrives then is discarded.
 *
 * @returns The nonce of the connection to which the stream moves; null if it has ended.
 */
async function readFrames(
  stream: IncomingStream,
  line: Pick<DuplexConnection, "read">,
  decoder: FrameDecoder,
  first: readonly Frame[],
): Promise<string | null> {
  const { signal } = stream.abort;
  let frames = first;
  while (true) {
    deliverFrames(stream, frames);
    const last = frames.at(-1);
    if (last?.type === "moved") return signal.aborted ? null : last.nonce;
    try {
      const chunk = await line.read();
      if (!chunk) throw new FrameError("The peer ended the stream");
      frames = signal.aborted ? [] : decodeChunk(decoder, chunk);
      checkAddressed(stream.options.call, frames);
    } catch (error) {
      end(stream, messageOf(error));
      return null;
    }
  }
}

function deliverFrames(stream: IncomingStream, frames: readonly Frame[]): void {
  const { onFrames } = stream.options;
  stream.ticksSinceBytes = 0;
  if (frames.length === 0 || stream.abort.signal.aborted) return;
  if (frames.some((frame) => frame.type === "message")) {
    stream.ticksSinceMessage = 0;
  }
  onFrames(frames);
}
