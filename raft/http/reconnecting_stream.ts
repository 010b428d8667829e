import { pause, probePort, type Random, withDeadline } from "../../base/mod.ts";
import type { HelloFrame } from "./frame.ts";
import {
  closeIncomingStream,
  createIncomingStream,
  type IncomingStream,
  type IncomingStreamOptions,
  runIncomingStream,
  type StreamEnd,
  tickIncomingStream,
} from "./incoming_stream.ts";
import { retryDelayMs, type RetryState } from "./retry.ts";

const PROBES_AFTER_BREAK = 3;

/** Keeps the main channel's stream from one peer open, reconnecting as needed. */
export interface ReconnectingStream {
  readonly options: ReconnectingStreamOptions;
  readonly stopping: AbortController;
  /** The current stream, established or connecting; null before the first. */
  stream: IncomingStream | null;
  /** Aborted to skip the current or the next retry delay. */
  waiting: AbortController;
  /** How many attempts in a row have failed. */
  failures: number;
  /** How many streams in a row broke within `stableMs`. */
  quickBreaks: number;
  /** Whether a stream broke and nothing was seen of the peer since. */
  broke: boolean;
}

/** Options for {@linkcode createReconnectingStream}. */
export interface ReconnectingStreamOptions
  extends Omit<IncomingStreamOptions, "lane"> {
  readonly random: Random;
  /** Called when a stream ends or an attempt fails. */
  readonly onEnd: (end: StreamEnd) => void;
  /** Called when a stream broke and the peer's port now refuses connections. */
  readonly onGone: () => void;
}

/**
 * Creates a reconnecting stream.
 *
 * @param options The peer and the callbacks.
 * @returns The stream; start it with `runReconnectingStream`.
 */
export function createReconnectingStream(
  options: ReconnectingStreamOptions,
): ReconnectingStream {
  return {
    options,
    stopping: new AbortController(),
    stream: null,
    waiting: new AbortController(),
    failures: 0,
    quickBreaks: 0,
    broke: false,
  };
}

/**
 * Connects and reconnects. Resolves after `stopReconnectingStream`, when all work has ended.
 *
 * @param reconnecting The stream; it can be run only once.
 */
export async function runReconnectingStream(
  reconnecting: ReconnectingStream,
): Promise<void> {
  const { limits, clock, random } = reconnecting.options;
  const { signal } = reconnecting.stopping;
  while (!signal.aborted) {
    reconnecting.stream = nextStream(reconnecting);
    const end = await runIncomingStream(reconnecting.stream);
    if (signal.aborted) return;
    // A `reconnectNow` call from before the break is stale.
    if (end.kind === "broken") reconnecting.waiting = new AbortController();
    const delayMs = retryDelayMs(
      await recordStreamEnd(reconnecting, end),
      limits,
      random,
    );
    if (signal.aborted) return;
    if (delayMs > 0) await pause(clock, delayMs, reconnecting.waiting.signal);
    reconnecting.waiting = new AbortController();
  }
}

/**
 * Skips the retry delay, because the peer has just connected to this node.
 *
 * @param reconnecting The reconnecting stream.
 */
export function reconnectNow(reconnecting: ReconnectingStream): void {
  reconnecting.waiting.abort();
}

/**
 * Checks the current stream's timeouts. Call it every `pingIntervalMs`.
 *
 * @param reconnecting The reconnecting stream.
 */
export function tickReconnectingStream(reconnecting: ReconnectingStream): void {
  if (reconnecting.stream !== null) tickIncomingStream(reconnecting.stream);
}

/**
 * Ends the stream and all attempts.
 *
 * @param reconnecting The reconnecting stream.
 */
export function stopReconnectingStream(reconnecting: ReconnectingStream): void {
  reconnecting.stopping.abort();
  reconnecting.waiting.abort();
  if (reconnecting.stream !== null) closeIncomingStream(reconnecting.stream);
}

function nextStream(reconnecting: ReconnectingStream): IncomingStream {
  const { options } = reconnecting;
  return createIncomingStream({
    ...options,
    lane: "main",
    onEstablished: (hello: HelloFrame) => {
      reconnecting.broke = false;
      options.onEstablished(hello);
    },
  });
}

/** Records how a stream or attempt ended, and returns the inputs for the retry delay. */
async function recordStreamEnd(
  reconnecting: ReconnectingStream,
  end: StreamEnd,
): Promise<RetryState> {
  const { options } = reconnecting;
  options.onEnd(end);
  if (end.kind !== "broken") {
    reconnecting.failures += 1;
    const refused = end.kind === "refused";
    if (refused) noteRefused(reconnecting);
    return { failures: reconnecting.failures, refused };
  }
  reconnecting.broke = true;
  reconnecting.failures = 0;
  if (end.stoodMs >= options.limits.stableMs) reconnecting.quickBreaks = 0;
  // Two processes with the same id must not disconnect each other in a tight loop, so the reconnect is delayed. The
  // port probe is not: a dead peer should be detected quickly.
  const refused = reconnecting.quickBreaks > 0 &&
    await refusesNow(reconnecting);
  if (refused) noteRefused(reconnecting);
  return { failures: reconnecting.quickBreaks++, refused };
}

function noteRefused(reconnecting: ReconnectingStream): void {
  if (reconnecting.broke) reconnecting.options.onGone();
  reconnecting.broke = false;
}

/** Probes the port a few times, because a dying process may close its streams before its listener. */
async function refusesNow(reconnecting: ReconnectingStream): Promise<boolean> {
  const { limits, clock, call } = reconnecting.options;
  const { signal } = reconnecting.stopping;
  for (let look = 1; look <= PROBES_AFTER_BREAK; look++) {
    const reached = await withDeadline(
      clock,
      limits.openTimeoutMs,
      signal,
      (within) => probePort(call.address, within),
    );
    if (signal.aborted) return false;
    if (reached.kind === "refused") return true;
    await pause(clock, limits.retryMinMs, signal);
  }
  return false;
}
