import { messageOf } from "../../base/mod.ts";
import type { Frame, HelloFrame } from "./frame.ts";
import { decodeChunk } from "./frame_decoder.ts";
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
  /** Whether the handshake has succeeded. */
  established: boolean;
  // Counts ticks instead of time, so that a stalled local event loop does not make peers look silent.
  ticksSinceBytes: number;
  ticksSinceMessage: number;
}

/** Options for {@linkcode createIncomingStream}. */
export interface IncomingStreamOptions extends HandshakeOptions {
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
    established: false,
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
  let opened: OpenedStream | HandshakeFailure | null = null;
  try {
    opened = await openStream(options, abort);
    if (opened.kind !== "opened") return opened;
    const sinceMs = options.clock.nowMs();
    stream.established = true;
    options.onEstablished(opened.hello);
    const why = await readUntilEnd(stream, opened);
    const stoodMs = options.clock.nowMs() - sinceMs;
    return { kind: "broken", stoodMs, why };
  } finally {
    end(stream, "The stream is over");
    if (opened?.kind === "opened") opened.line.close();
  }
}

/**
 * Closes a silent stream or an idle bulk stream. Call it every `pingIntervalMs`.
 *
 * @param stream The stream.
 */
export function tickIncomingStream(stream: IncomingStream): void {
  if (!stream.established) return;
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

/** Reads until the stream ends; returns why. */
async function readUntilEnd(
  stream: IncomingStream,
  { line, decoder, first }: OpenedStream,
): Promise<string> {
  const { signal } = stream.abort;
  let frames = first;
  while (true) {
    deliverFrames(stream, frames);
    try {
      const chunk = await line.read();
      if (signal.aborted) return messageOf(signal.reason);
      if (!chunk) return "The peer ended the stream";
      frames = decodeChunk(decoder, chunk);
      checkAddressed(stream.options.call, frames);
    } catch (error) {
      return messageOf(signal.aborted ? signal.reason : error);
    }
  }
}

function deliverFrames(stream: IncomingStream, frames: readonly Frame[]): void {
  const { injector, onFrames } = stream.options;
  // During an injected partition the stream must look silent.
  if (injector.fault?.cutIn) return;
  stream.ticksSinceBytes = 0;
  if (frames.length === 0 || stream.abort.signal.aborted) return;
  if (frames.some((frame) => frame.type === "message")) {
    stream.ticksSinceMessage = 0;
  }
  onFrames(frames);
}
