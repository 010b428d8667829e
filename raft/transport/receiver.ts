/**
 * Keeps the stream from one peer open, and detects the peer's failures. It distinguishes three kinds:
 *
 * - Down: the stream broke and the port refuses connections, or a new process responds. Only this is reported, and it
 *   lets Raft elect a leader without waiting for the timeout.
 * - Slow: the port accepts connections, but the process does not respond in time. Its timeouts are extended.
 * - Unreachable: nothing responds. The stream is reopened with backoff.
 *
 * @module
 */
import { backoffMs, messageOf, pause, type Random, type Scope, Waker, Watchdog } from "../../base/mod.ts";
import type { NodeId } from "../core/mod.ts";
import type { PeerClient } from "./client.ts";
import { checkAddressed, type Frame, FrameDecoder } from "./codec.ts";
import type { HttpTransportLimits } from "./limits.ts";
import { probePeerPort, SLOW_FACTOR, type SlownessDetector } from "./liveness.ts";
import { type PeerContext, STREAM_PATH } from "./protocol.ts";

/** A dying process may close its streams before its listener, so its port is probed several times. */
const PROBES_AFTER_BREAK = 3;

/**
 * After this many failures the peer is not just restarting, so retries slow down. When it returns, it opens a stream,
 * which triggers a reconnect at once.
 */
const MANY_REFUSALS = 64;

/** The stream that this node reads from a peer. */
interface IncomingStream {
  readonly watchdog: Watchdog;
  readonly sinceMs: number;
  /** The time without data. Counted in ticks, so that a stalled local event loop is not blamed on the peer. */
  silentMs: number;
}

/** How an attempt to read a stream has ended. */
type StreamOutcome =
  | { readonly kind: "not_established" | "cancelled" }
  | { readonly kind: "broken"; readonly lastedMs: number };

/** What a receiver reports to its owner. */
interface ReceiverEvents {
  established(): void;
  frame(frame: Frame): void;
  broken(why: string): void;
  openFailed(error: unknown): void;
  /** The process that sent the last stream has exited. */
  down(): void;
}

interface ReceiverOptions {
  readonly id: NodeId;
  readonly context: PeerContext;
  readonly client: PeerClient;
  /** Runs the reconnect loop and the probes. */
  readonly scope: Scope;
  readonly slowness: SlownessDetector;
  readonly events: ReceiverEvents;
}

/**
 * Requests a stream from the peer's address, and receives frames in the response. So this node hears only the process
 * at that address, and a refused connection there means that the peer is down.
 */
export class StreamReceiver {
  readonly #id: NodeId;
  readonly #context: PeerContext;
  readonly #client: PeerClient;
  readonly #scope: Scope;
  readonly #slowness: SlownessDetector;
  readonly #events: ReceiverEvents;

  #address: string | null = null;
  /** Ends the reconnect loop of the current address. */
  #dialing = new AbortController();
  /** Ends the delay before the next attempt to open a stream. */
  #retry: Waker;
  /** The handshake in progress. */
  #opening: Omit<IncomingStream, "silentMs"> | null = null;
  /** The established stream. */
  #incoming: IncomingStream | null = null;
  /** The boot ID, which is new at every process start, of the process that last responded. */
  #bootId: string | null = null;

  constructor({ id, context, client, scope, slowness, events }: ReceiverOptions) {
    this.#id = id;
    this.#context = context;
    this.#client = client;
    this.#scope = scope;
    this.#slowness = slowness;
    this.#events = events;
    this.#retry = new Waker(context.clock);
  }

  get address(): string | null {
    return this.#address;
  }

  get stream(): Readonly<Omit<IncomingStream, "watchdog">> | null {
    return this.#incoming;
  }

  /** Reconnects if the address has changed. Null stops receiving. */
  setAddress(address: string | null): void {
    if (address === this.#address) return;
    this.#address = address;
    this.#incoming = null;
    this.#dialing.abort();
    this.#retry.wake();
    if (address === null) return;
    this.#dialing = new AbortController();
    this.#retry = new Waker(this.#context.clock);
    this.#scope.spawn(() => this.#keepReceiving(address, this.#dialing.signal));
  }

  /**
   * Skips the backoff, because the peer is known to be up. A connection that has been idle for long is abandoned: it
   * may lead to the old address of a replaced container.
   */
  reconnectIfStale(): void {
    const { clock, limits } = this.#context;
    const opening = this.#opening;
    if (opening && clock.nowMs() - opening.sinceMs > limits.openTimeoutMs) {
      opening.watchdog.abort("The peer restarted");
    }
    if (this.#incoming && this.#incoming.silentMs > limits.silenceMs) {
      this.#incoming.watchdog.abort("The peer restarted");
    }
    this.#retry.wake();
  }

  /** Aborts the incoming stream if it has carried no data for too long. Call it every `pingIntervalMs`. */
  tick(): void {
    const { clock, limits } = this.#context;
    const stream = this.#incoming;
    const address = this.#address;
    if (stream === null || address === null) return;

    const wasOverdue = stream.silentMs > limits.silenceMs;
    stream.silentMs += limits.pingIntervalMs;
    const isOverdue = (): boolean => stream.silentMs > limits.silenceMs;
    const abort = (): void => stream.watchdog.abort("The peer sent no data within the timeout");
    // Even a slow peer must send something within the extended timeout.
    if (stream.silentMs > limits.silenceMs * SLOW_FACTOR) return abort();
    if (wasOverdue || !isOverdue()) return;

    // The normal timeout has just expired. If the port accepts connections, the peer is only slow: keep the stream.
    this.#scope.spawn(async (signal) => {
      const port = await probePeerPort(clock, address, limits.pingIntervalMs, signal);
      if (port === "listening") return;
      // A probe also fails if this process is short of CPU time, which says nothing about the peer.
      if (this.#slowness.isLocalProcessSlow) return;
      // Data may have arrived during the probe.
      if (isOverdue()) abort();
    });
  }

  /**
   * Reconnects the stream in a loop. Emits `down` once when a stream broke and a connection is then refused.
   *
   *     probe --not refused--> open --established--> read until the stream breaks
   *       | refused              | failed              |
   *       +----------------------+---------------------+--> back off, and probe again
   *
   * There is no backoff after the first break, or after the break of a stream that lasted `stableMs`.
   */
  async #keepReceiving(address: string, signal: AbortSignal): Promise<void> {
    const { clock, limits, random } = this.#context;
    // Consecutive attempts that established no stream.
    let failures = 0;
    // Streams that have broken since the last stable one.
    let quickBreaks = 0;
    // Whether a stream has broken since `down` was last emitted.
    let hasBroken = false;

    while (!signal.aborted) {
      let isRefused = await this.#isRefusing(address, signal);
      const outcome: StreamOutcome = isRefused ? { kind: "not_established" } : await this.#readStream(address, signal);
      if (signal.aborted) return;

      // How far to back off; 0 reconnects at once.
      let attempts: number;
      if (outcome.kind !== "broken") {
        failures += 1;
        attempts = failures;
      } else {
        // Discard any wake-up from before the break.
        this.#retry = new Waker(clock);
        if (outcome.lastedMs >= limits.stableMs) quickBreaks = 0;
        // Two processes with the same id must not disconnect each other in a tight loop, so the reconnect after a quick
        // break is delayed. The probes are not: a dead peer must be detected quickly.
        attempts = quickBreaks;
        quickBreaks += 1;
        failures = 0;
        hasBroken = true;
        if (attempts > 0) isRefused = await this.#startsRefusing(address, signal);
      }

      if (isRefused && hasBroken) {
        hasBroken = false;
        this.#events.down();
      }
      if (attempts === 0 || signal.aborted) continue;
      await this.#retry.sleep(retryDelayMs(attempts, isRefused, limits, random));
    }
  }

  /** Opens a stream and reads it to its end. */
  async #readStream(address: string, signal: AbortSignal): Promise<StreamOutcome> {
    const { clock, limits } = this.#context;
    const id = this.#id;
    using watchdog = new Watchdog(clock, signal);
    watchdog.signal.addEventListener("abort", () => {
      this.#slowness.onStreamAborted(signal.aborted ? "cancelled" : "timeout");
    });
    watchdog.arm(limits.openTimeoutMs * this.#slowness.timeoutFactor, "Timed out waiting for the peer to respond");
    this.#opening = { watchdog, sinceMs: clock.nowMs() };
    // Whatever the error, the loop tries again.
    const opened = await this.#client.open({ id, address }, STREAM_PATH, watchdog.signal).catch((error) =>
      this.#events.openFailed(error)
    );
    // After a change of address, the fields belong to the new address's loop, and this one must not overwrite them.
    if (this.#opening?.watchdog === watchdog) this.#opening = null;
    if (!opened) return { kind: "not_established" };
    watchdog.disarm();

    const stream = { watchdog, sinceMs: clock.nowMs(), silentMs: 0 };
    if (!signal.aborted) {
      // A new boot ID means that the peer restarted too quickly for a probe to be refused.
      const isReplaced = this.#bootId !== null && this.#bootId !== opened.bootId;
      this.#bootId = opened.bootId;
      this.#incoming = stream;
      if (isReplaced) this.#events.down();
      this.#events.established();
    }

    const why = await this.#deliverAll(opened.chunks, stream);
    if (signal.aborted) return { kind: "cancelled" };
    this.#incoming = null;
    this.#events.broken(why);
    return { kind: "broken", lastedMs: clock.nowMs() - stream.sinceMs };
  }

  /** Decodes and delivers frames until the stream ends or fails, and returns the reason. */
  async #deliverAll(chunks: AsyncIterable<Uint8Array>, stream: IncomingStream): Promise<string> {
    const { self, limits } = this.#context;
    const decoder = new FrameDecoder(limits.maxFrameBytes);
    let isDelivering = false;
    try {
      for await (const chunk of chunks) {
        stream.silentMs = 0;
        const frames = decoder.decode(chunk);
        for (const frame of frames) checkAddressed(frame, this.#id, self.nodeId);
        isDelivering = true;
        for (const frame of frames) this.#events.frame(frame);
        isDelivering = false;
      }
      return "The peer closed the stream";
    } catch (error) {
      // An error of the node itself is a bug, and must not be mistaken for a broken stream.
      if (isDelivering) throw error;
      return messageOf(error);
    }
  }

  /** Returns whether the peer's port refuses connections, and updates whether the peer counts as slow. */
  async #isRefusing(address: string, signal: AbortSignal): Promise<boolean> {
    const { clock, limits } = this.#context;
    const port = await probePeerPort(clock, address, limits.openTimeoutMs, signal);
    this.#slowness.onProbe(port);
    return port === "refused";
  }

  /** Like `#isRefusing`, but gives a dying process time to close its listener. */
  async #startsRefusing(address: string, signal: AbortSignal): Promise<boolean> {
    const { clock, limits } = this.#context;
    for (let probes = 0; probes < PROBES_AFTER_BREAK; probes++) {
      if (await this.#isRefusing(address, signal)) return true;
      await pause(clock, limits.retryMinMs, signal);
    }
    return false;
  }
}

/** Returns the backoff, with jitter, after a number of consecutive attempts that led to no stable stream. */
export function retryDelayMs(
  attempts: number,
  isRefused: boolean,
  limits: HttpTransportLimits,
  random: Random,
): number {
  const isRestart = isRefused && attempts <= MANY_REFUSALS;
  const delayMs = backoffMs(attempts, {
    firstMs: limits.retryMinMs,
    maxMs: isRestart ? limits.retryRefusedMs : limits.retryMaxMs,
  });
  return delayMs * (0.5 + random.next() / 2);
}
