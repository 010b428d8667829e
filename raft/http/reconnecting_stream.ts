import { pause, type Random } from "../../base/mod.ts";
import { withDeadline } from "./deadline.ts";
import { reachAcross } from "./fault_injector.ts";
import type { HelloFrame } from "./frame.ts";
import {
  closeStream,
  createStreamIn,
  runStream,
  type StreamEnd,
  type StreamIn,
  type StreamInOptions,
  tickStream,
} from "./incoming_stream.ts";
import { retryDelayMs, type RetryState } from "./retry.ts";

const LOOKS_AFTER_BREAK = 3;

/** Keeps the main channel's stream from one peer open, reconnecting as needed. */
export interface Inlet {
  readonly options: InletOptions;
  readonly stopping: AbortController;
  /** The current stream, established or connecting; null before the first. */
  stream: StreamIn | null;
  /** Aborted to skip the current or the next retry delay. */
  waiting: AbortController;
  /** How many attempts in a row have failed. */
  failures: number;
  /** How many streams in a row broke within `stableMs`. */
  quickBreaks: number;
  /** Whether a stream broke and nothing was seen of the peer since. */
  broke: boolean;
}

/** Options for {@linkcode createInlet}. */
export interface InletOptions extends Omit<StreamInOptions, "lane"> {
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
 * @returns The stream; start it with `runInlet`.
 */
export function createInlet(options: InletOptions): Inlet {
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
 * Connects and reconnects. Resolves after `stopInlet`, when all work has ended.
 *
 * @param inlet The stream; it can be run only once.
 */
export async function runInlet(inlet: Inlet): Promise<void> {
  const { limits, clock, random } = inlet.options;
  const { signal } = inlet.stopping;
  while (!signal.aborted) {
    inlet.stream = nextStream(inlet);
    const end = await runStream(inlet.stream);
    if (signal.aborted) return;
    // A `hurryInlet` call from before the break is stale.
    if (end.kind === "broken") inlet.waiting = new AbortController();
    const delayMs = retryDelayMs(await digest(inlet, end), limits, random);
    if (signal.aborted) return;
    if (delayMs > 0) await pause(clock, delayMs, inlet.waiting.signal);
    inlet.waiting = new AbortController();
  }
}

/**
 * Skips the retry delay, because the peer has just connected to this node.
 *
 * @param inlet The reconnecting stream.
 */
export function hurryInlet(inlet: Inlet): void {
  inlet.waiting.abort();
}

/**
 * Checks the current stream's timeouts. Call it every `pingIntervalMs`.
 *
 * @param inlet The reconnecting stream.
 */
export function tickInlet(inlet: Inlet): void {
  if (inlet.stream !== null) tickStream(inlet.stream);
}

/**
 * Ends the stream and all attempts.
 *
 * @param inlet The reconnecting stream.
 */
export function stopInlet(inlet: Inlet): void {
  inlet.stopping.abort();
  inlet.waiting.abort();
  if (inlet.stream !== null) closeStream(inlet.stream);
}

function nextStream(inlet: Inlet): StreamIn {
  const { options } = inlet;
  return createStreamIn({
    ...options,
    lane: "main",
    onStanding: (hello: HelloFrame) => {
      inlet.broke = false;
      options.onStanding(hello);
    },
  });
}

/** Records how a stream or attempt ended, and returns the inputs for the retry delay. */
async function digest(inlet: Inlet, end: StreamEnd): Promise<RetryState> {
  const { options } = inlet;
  options.onEnd(end);
  if (end.kind !== "broken") {
    inlet.failures += 1;
    const refused = end.kind === "refused";
    if (refused) noteRefused(inlet);
    return { failures: inlet.failures, refused };
  }
  inlet.broke = true;
  inlet.failures = 0;
  if (end.stoodMs >= options.limits.stableMs) inlet.quickBreaks = 0;
  // Two processes with the same id must not disconnect each other in a tight loop, so the reconnect is delayed. The
  // port probe is not: a dead peer should be detected quickly.
  const refused = inlet.quickBreaks > 0 && await refusesNow(inlet);
  if (refused) noteRefused(inlet);
  return { failures: inlet.quickBreaks++, refused };
}

function noteRefused(inlet: Inlet): void {
  if (inlet.broke) inlet.options.onGone();
  inlet.broke = false;
}

/** Probes the port a few times, because a dying process may close its streams before its listener. */
async function refusesNow(inlet: Inlet): Promise<boolean> {
  const { limits, clock, call, edge } = inlet.options;
  const { signal } = inlet.stopping;
  for (let look = 1; look <= LOOKS_AFTER_BREAK; look++) {
    const reached = await withDeadline(
      clock,
      limits.openTimeoutMs,
      signal,
      (within) => reachAcross(edge, call.address, within),
    );
    if (signal.aborted) return false;
    if (reached.kind === "refused") return true;
    await pause(clock, limits.retryMinMs, signal);
  }
  return false;
}
