import {
  type Clock,
  messageOf,
  type Random,
  type Reach,
  reach,
} from "../../base/mod.ts";
import type { HostAndPort } from "./address.ts";
import {
  createDelayLine,
  type DelayLine,
  holdUp,
  loseHeld,
  releaseHeld,
} from "./delay_queue.ts";
import { frameWeightBytes } from "./encode.ts";
import type { PeerFault } from "./fault.ts";
import type { Frame } from "./frame.ts";
import type { HttpTransportLimits } from "./limits.ts";

/** Injects faults into the traffic with one peer. All frames in both directions pass through it. */
export interface Edge {
  readonly random: Random;
  /** The active fault. With null, frames pass directly. */
  fault: Required<PeerFault> | null;
  readonly inward: DelayLine;
  readonly outward: DelayLine;
}

/** Options for {@linkcode createEdge}. */
export interface EdgeOptions {
  readonly limits: HttpTransportLimits;
  readonly clock: Clock;
  readonly random: Random;
}

/** Receives a frame that was not dropped. */
export type Pass<T> = (owner: T, frame: Frame) => void;

/**
 * Creates the fault injector for a peer.
 *
 * @param options The limits, the clock and the random source.
 * @param fault The initial fault, or null.
 * @returns The injector.
 */
export function createEdge(
  { limits, clock, random }: EdgeOptions,
  fault: Required<PeerFault> | null,
): Edge {
  const held = {
    maxBytes: limits.maxQueueBytes,
    maxCount: limits.maxQueueMessages,
  };
  return {
    random,
    fault,
    inward: createDelayLine(held, clock),
    outward: createDelayLine(held, clock),
  };
}

/**
 * Replaces the fault. Delayed frames are dropped if their direction is cut, and delivered at once if the delay ends.
 *
 * @param edge The injector.
 * @param fault The new fault, or null.
 */
export function setEdgeFault(
  edge: Edge,
  fault: Required<PeerFault> | null,
): void {
  edge.fault = fault;
  if (fault?.cutIn) loseHeld(edge.inward);
  if (fault?.cutOut) loseHeld(edge.outward);
  if (fault !== null && fault.delayMs > 0) return;
  releaseHeld(edge.inward);
  releaseHeld(edge.outward);
}

/**
 * Drops all delayed frames.
 *
 * @param edge The injector of a peer that is being released.
 */
export function closeEdge(edge: Edge): void {
  loseHeld(edge.inward);
  loseHeld(edge.outward);
}

/**
 * Delivers, delays or drops a frame from the peer.
 *
 * @param edge The injector.
 * @param frame The frame.
 * @param owner Handed to `go`.
 * @param go Receives the frame.
 */
export function passIn<T>(
  edge: Edge,
  frame: Frame,
  owner: T,
  go: Pass<T>,
): void {
  const { fault } = edge;
  if (fault === null) return go(owner, frame);
  if (fault.cutIn || isLost(edge, fault, frame)) return;
  passLater(edge.inward, fault, frame, () => go(owner, frame));
}

/**
 * Sends, delays or drops a frame for the peer.
 *
 * @param edge The injector.
 * @param frame The frame.
 * @param owner Handed to `go`.
 * @param go Sends the frame.
 */
export function passOut<T>(
  edge: Edge,
  frame: Frame,
  owner: T,
  go: Pass<T>,
): void {
  const { fault } = edge;
  if (fault === null) return go(owner, frame);
  if (fault.cutOut || isLost(edge, fault, frame)) return;
  passLater(edge.outward, fault, frame, () => go(owner, frame));
}

/** Only Raft messages are dropped at random: the stream itself needs its control frames. */
function isLost(
  { random }: Edge,
  { drop }: Required<PeerFault>,
  frame: Frame,
): boolean {
  return drop > 0 && frame.type === "message" && random.next() < drop;
}

function passLater(
  line: DelayLine,
  { delayMs }: Required<PeerFault>,
  frame: Frame,
  go: () => void,
): void {
  if (delayMs === 0) return go();
  holdUp(line, delayMs, frameWeightBytes(frame), go);
}

/**
 * Whether the fault prevents connections, which need packets in both directions.
 *
 * @param edge The injector.
 * @returns Whether either direction is cut.
 */
export function isCut({ fault }: Edge): boolean {
  return fault !== null && (fault.cutIn || fault.cutOut);
}

/**
 * Runs a request to the peer. During an injected partition it gets no response, not even a refusal.
 *
 * @param edge The injector.
 * @param signal Ends the wait.
 * @param run Makes the request; it must honour the signal.
 * @returns The result of `run`.
 * @throws {DOMException} The signal's reason, if no response arrived.
 */
export async function askAcross<T>(
  edge: Edge,
  signal: AbortSignal,
  run: () => Promise<T>,
): Promise<T> {
  try {
    return isCut(edge) ? await untilAborted(signal) : await run();
  } finally {
    // A partition that began during the request also swallows the response.
    if (isCut(edge)) await untilAborted(signal);
  }
}

/**
 * Probes the peer's port with `reach`. During an injected partition the result is unknown.
 *
 * @param edge The injector.
 * @param address Where the peer is.
 * @param signal Ends the attempt.
 * @returns The port's state.
 */
export async function reachAcross(
  edge: Edge,
  address: HostAndPort,
  signal: AbortSignal,
): Promise<Reach> {
  try {
    return await askAcross(edge, signal, () => reach(address, signal));
  } catch (error) {
    return { kind: "unknown", why: messageOf(error) };
  }
}

function untilAborted(signal: AbortSignal): Promise<never> {
  return new Promise((_resolve, reject) => {
    const stop = (): void => reject(signal.reason);
    if (signal.aborted) return stop();
    signal.addEventListener("abort", stop, { once: true });
  });
}
