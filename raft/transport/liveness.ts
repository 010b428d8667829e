/**
 * Tells a peer that is down from one that is only slow. The kernel completes TCP handshakes even for a process that
 * gets no CPU time, and refuses them once the process has exited. So a probe of the port shows what a timeout cannot.
 *
 * @module
 */
import { type Clock, probePort, withDeadline } from "../../base/mod.ts";
import { parseAddress, type PeerContext } from "./protocol.ts";

/** A slow peer's timeouts are this many times as long. */
export const SLOW_FACTOR = 8;
/** How long a peer counts as slow after its last timeout. */
const SLOW_FOR_MS = 60_000;

/** The result of a probe. Only "refused" is evidence that the process is down. */
export type PeerPortState = "listening" | "refused" | "unknown";

/** Tries a TCP connection. `fetch` would be slower, and reports the cause of a failure only as text. */
export async function probePeerPort(
  clock: Clock,
  address: string,
  timeoutMs: number,
  signal: AbortSignal,
): Promise<PeerPortState> {
  const { kind } = await withDeadline(
    clock,
    timeoutMs,
    signal,
    (deadline) => probePort(parseAddress(address), deadline),
  );
  return signal.aborted ? "unknown" : kind;
}

/**
 * Detects that a peer, or this process, is short of CPU time. With normal timeouts, each new handshake would use more
 * of the time that it lacks, and none might ever finish.
 */
export class SlownessDetector {
  /** Whether a stream, or the attempt to open one, has timed out since the last probe. */
  #hasTimedOut = false;
  /** When the peer was last found to be slow; null if never, or if a later probe did not find it listening. */
  #peerSlowAtMs: number | null = null;
  #lastTickAtMs: number | null = null;
  /** When this process last noticed that it had missed a tick. */
  #missedTickAtMs: number | null = null;

  constructor(private readonly context: Pick<PeerContext, "clock" | "limits">) {}

  /** What to multiply the peer's timeouts by. */
  get timeoutFactor(): number {
    if (this.#peerSlowAtMs === null) return 1;
    const isPeerSlow = this.context.clock.nowMs() - this.#peerSlowAtMs < SLOW_FOR_MS;
    return isPeerSlow ? SLOW_FACTOR : 1;
  }

  /** Whether this process has recently missed a tick. Its probes then time out too, which says nothing of the peer. */
  get isLocalProcessSlow(): boolean {
    if (this.#missedTickAtMs === null) return false;
    const { clock, limits } = this.context;
    return clock.nowMs() - this.#missedTickAtMs < limits.silenceMs * SLOW_FACTOR;
  }

  /** Call it every `pingIntervalMs`. */
  onTick(nowMs: number): void {
    const { pingIntervalMs } = this.context.limits;
    const hasMissedTick = this.#lastTickAtMs !== null && nowMs - this.#lastTickAtMs > 2 * pingIntervalMs;
    if (hasMissedTick) this.#missedTickAtMs = nowMs;
    this.#lastTickAtMs = nowMs;
  }

  /** Records why this node has abandoned a stream. */
  onStreamAborted(cause: "timeout" | "cancelled"): void {
    this.#hasTimedOut = cause === "timeout";
  }

  /** Records the probe before a reconnect. A peer that has timed out, but still accepts connections, is slow. */
  onProbe(port: PeerPortState): void {
    if (port !== "listening") this.#peerSlowAtMs = null;
    else if (this.#hasTimedOut) this.#peerSlowAtMs = this.context.clock.nowMs();
    this.#hasTimedOut = false;
  }
}
