import { messageOf } from "../../base/mod.ts";
import type { Frame, HelloFrame } from "./frame.ts";
import { decodeChunk } from "./frame_decoder.ts";
import {
  checkAddressed,
  type OpenedStream,
  type OpeningFailure,
  type OpeningOptions,
  openStream,
} from "./handshake.ts";

/** How a stream ended, or why its handshake failed. */
export type StreamEnd =
  | OpeningFailure
  /** The stream was established and then ended. */
  | { readonly kind: "broken"; readonly stoodMs: number; readonly why: string };

/** The receiving end of a stream that this node opens. */
export interface StreamIn {
  readonly options: StreamInOptions;
  /** Ends the stream. */
  readonly abort: AbortController;
  /** Whether the handshake has succeeded. */
  standing: boolean;
  // Counts ticks instead of time, so that a stalled local event loop does not make peers look silent.
  ticksSinceBytes: number;
  ticksSinceMessage: number;
}

/** Options for {@linkcode createStreamIn}. */
export interface StreamInOptions extends OpeningOptions {
  /** Called when the handshake succeeds. */
  readonly onStanding: (hello: HelloFrame) => void;
  /** Receives frames whose sender and receiver were checked. */
  readonly onFrames: (frames: readonly Frame[]) => void;
}

/**
 * Makes the receiving end of a stream.
 *
 * @param options The peer and the callbacks.
 * @returns The stream; start it with `runStream`.
 */
export function createStreamIn(options: StreamInOptions): StreamIn {
  return {
    options,
    abort: new AbortController(),
    standing: false,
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
export async function runStream(stream: StreamIn): Promise<StreamEnd> {
  const { options, abort } = stream;
  let opened: OpenedStream | OpeningFailure | null = null;
  try {
    opened = await openStream(options, abort);
    if (opened.kind !== "opened") return opened;
    const sinceMs = options.clock.nowMs();
    stream.standing = true;
    options.onStanding(opened.hello);
    const why = await readOn(stream, opened);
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
export function tickStream(stream: StreamIn): void {
  if (!stream.standing) return;
  const { limits, lane } = stream.options;
  const { silenceMs, bulkIdleMs, pingIntervalMs } = limits;
  stream.ticksSinceBytes += 1;
  stream.ticksSinceMessage += 1;
  if (stream.ticksSinceBytes > Math.ceil(silenceMs / pingIntervalMs)) {
    end(stream, "The peer sent no data within the timeout");
  }
  if (lane !== "bulk") return;
  if (stream.ticksSinceMessage > Math.ceil(bulkIdleMs / pingIntervalMs)) {
    end(stream, "The bulk stream was idle");
  }
}

/**
 * Closes a stream, or aborts its handshake.
 *
 * @param stream The stream.
 */
export function closeStream(stream: StreamIn): void {
  end(stream, "The node closed the stream");
}

function end({ abort }: StreamIn, why: string): void {
  abort.abort(new DOMException(why, "AbortError"));
}

/** Reads until the stream ends; returns why. */
async function readOn(
  stream: StreamIn,
  { line, decoder, first }: OpenedStream,
): Promise<string> {
  const { signal } = stream.abort;
  let frames = first;
  while (true) {
    take(stream, frames);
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

function take(stream: StreamIn, frames: readonly Frame[]): void {
  const { edge, onFrames } = stream.options;
  // During an injected partition the stream must look silent.
  if (edge.fault?.cutIn) return;
  stream.ticksSinceBytes = 0;
  if (frames.length === 0 || stream.abort.signal.aborted) return;
  if (frames.some((frame) => frame.type === "message")) {
    stream.ticksSinceMessage = 0;
  }
  onFrames(frames);
}
