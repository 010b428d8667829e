import {
  type Clock,
  type HostPort,
  messageOf,
  type PortState,
  probePort,
  type Random,
} from "../../base/mod.ts";
import {
  createDelayQueue,
  delay,
  type DelayQueue,
  dropDelayed,
  flushDelayed,
} from "./delay_queue.ts";
import { estimateFrameBytes } from "./encode.ts";
import type { PeerFault } from "./fault.ts";
import type { Frame } from "./frame.ts";
import type { HttpTransportLimits } from "./limits.ts";

/** Injects faults into the traffic with one peer. All frames in both directions pass through it. */
export interface FaultInjector {
  readonly random: Random;
  /** The active fault. With null, frames pass directly. */
  fault: Required<PeerFault> | null;
  readonly inward: DelayQueue;
  readonly outward: DelayQueue;
}

/** Options for {@linkcode createFaultInjector}. */
export interface FaultInjectorOptions {
  readonly limits: HttpTransportLimits;
  readonly clock: Clock;
  readonly random: Random;
}

/** Receives a frame that was not dropped. */
export type FrameCallback<T> = (owner: T, frame: Frame) => void;

/**
 * Creates the fault injector for a peer.
 *
 * @param options The limits, the clock and the random source.
 * @param fault The initial fault, or null.
 * @returns The injector.
 */
export function createFaultInjector(
  { limits, clock, random }: FaultInjectorOptions,
  fault: Required<PeerFault> | null,
): FaultInjector {
  const held = {
    maxBytes: limits.maxQueueBytes,
    maxCount: limits.maxQueueMessages,
  };
  return {
    random,
    fault,
    inward: createDelayQueue(held, clock),
    outward: createDelayQueue(held, clock),
  };
}

/**
 * Replaces the fault. Delayed frames are dropped if their direction is cut, and delivered at once if the delay ends.
 *
 * @param injector The injector.
 * @param fault The new fault, or null.
 */
export function setInjectedFault(
  injector: FaultInjector,
  fault: Required<PeerFault> | null,
): void {
  injector.fault = fault;
  if (fault?.cutIn) dropDelayed(injector.inward);
  if (fault?.cutOut) dropDelayed(injector.outward);
  if (fault !== null && fault.delayMs > 0) return;
  flushDelayed(injector.inward);
  flushDelayed(injector.outward);
}

/**
 * Drops all delayed frames.
 *
 * @param injector The injector of a peer that is being released.
 */
export function closeFaultInjector(injector: FaultInjector): void {
  dropDelayed(injector.inward);
  dropDelayed(injector.outward);
}

/**
 * Delivers, delays or drops a frame from the peer.
 *
 * @param injector The injector.
 * @param frame The frame.
 * @param owner Handed to `go`.
 * @param go Receives the frame.
 */
export function receiveWithFaults<T>(
  injector: FaultInjector,
  frame: Frame,
  owner: T,
  go: FrameCallback<T>,
): void {
  const { fault } = injector;
  if (fault === null) return go(owner, frame);
  if (fault.cutIn || isLost(injector, fault, frame)) return;
  passLater(injector.inward, fault, frame, () => go(owner, frame));
}

/**
 * Sends, delays or drops a frame for the peer.
 *
 * @param injector The injector.
 * @param frame The frame.
 * @param owner Handed to `go`.
 * @param go Sends the frame.
 */
export function sendWithFaults<T>(
  injector: FaultInjector,
  frame: Frame,
  owner: T,
  go: FrameCallback<T>,
): void {
  const { fault } = injector;
  if (fault === null) return go(owner, frame);
  if (fault.cutOut || isLost(injector, fault, frame)) return;
  passLater(injector.outward, fault, frame, () => go(owner, frame));
}

/** Only Raft messages are dropped at random: the stream itself needs its control frames. */
function isLost(
  { random }: FaultInjector,
  { drop }: Required<PeerFault>,
  frame: Frame,
): boolean {
  return drop > 0 && frame.type === "message" && random.next() < drop;
}

function passLater(
  line: DelayQueue,
  { delayMs }: Required<PeerFault>,
  frame: Frame,
  go: () => void,
): void {
  if (delayMs === 0) return go();
  delay(line, delayMs, estimateFrameBytes(frame), go);
}

/**
 * Whether the fault prevents connections, which need packets in both directions.
 *
 * @param edge The injector.
 * @returns Whether either direction is cut.
 */
export function hasInjectedPartition({ fault }: FaultInjector): boolean {
  return fault !== null && (fault.cutIn || fault.cutOut);
}

/**
 * Runs a request to the peer. During an injected partition it gets no response, not even a refusal.
 *
 * @param injector The injector.
 * @param signal Ends the wait.
 * @param run Makes the request; it must honour the signal.
 * @returns The result of `run`.
 * @throws {DOMException} The signal's reason, if no response arrived.
 */
export async function requestWithFaults<T>(
  injector: FaultInjector,
  signal: AbortSignal,
  run: () => Promise<T>,
): Promise<T> {
  try {
    return hasInjectedPartition(injector)
      ? await untilAborted(signal)
      : await run();
  } finally {
    // A partition that began during the request also swallows the response.
    if (hasInjectedPartition(injector)) await untilAborted(signal);
  }
}

/**
 * Probes the peer's port with `probePort`. During an injected partition the result is unknown.
 *
 * @param injector The injector.
 * @param address Where the peer is.
 * @param signal Ends the attempt.
 * @returns The port's state.
 */
export async function probeWithFaults(
  injector: FaultInjector,
  address: HostPort,
  signal: AbortSignal,
): Promise<PortState> {
  try {
    return await requestWithFaults(
      injector,
      signal,
      () => probePort(address, signal),
    );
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
