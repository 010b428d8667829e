/**
 * The connection to one peer, and its failure detector. It distinguishes three kinds of failure:
 *
 * - Down: the stream broke and the port refuses connections, or a new process responds. Only this emits `gone`, which
 *   lets Raft elect a leader without waiting for the timeout.
 * - Slow: the port accepts connections, but the process does not respond in time. Its timeouts are extended.
 * - Unreachable: nothing responds. The stream is reopened with backoff.
 *
 * @module
 */
import {
  backoffMs,
  messageOf,
  pause,
  probePort,
  type Random,
  Scope,
  Waker,
  Watchdog,
  withDeadline,
} from "../../base/mod.ts";
import type { Message, NodeId } from "../core/mod.ts";
import type { TransportEvents } from "../ports.ts";
import type { PeerClient } from "./client.ts";
import { checkAddressed, encodeFrame, type Frame, FRAME_HEADER_BYTES, FrameDecoder } from "./codec.ts";
import { Outbox } from "./outbox.ts";
import {
  type HandshakeRefusal,
  HandshakeRefusedError,
  MESSAGE_PATH,
  parseAddress,
  type PeerContext,
  STREAM_PATH,
} from "./protocol.ts";
import type { HttpTransportLimits } from "./limits.ts";

/** A dying process may close its streams before its listener, so its port is probed several times. */
const PROBES_AFTER_BREAK = 3;
/**
 * After this many failures the peer is not just restarting, so retries slow down. When it returns, it opens a stream,
 * which triggers a reconnect at once.
 */
const MANY_REFUSALS = 64;
/** A slow peer's timeouts are multiplied by `factor`, until `forMs` after the last one expired. */
const SLOW = { factor: 8, forMs: 60_000 };
/** These are sent in a request of their own while the peer has no stream from this node. Others are dropped. */
const BY_REQUEST: ReadonlySet<Message["kind"]> = new Set([
  "pre_vote",
  "pre_vote_response",
  "vote",
  "vote_response",
  "timeout_now",
]);

/** Traffic statistics for one peer. */
export interface PeerStats {
  /** The peer's address; null for a node that only calls this one. */
  readonly address: string | null;
  /** When the incoming stream was established, by the transport's clock; null without one. */
  readonly receivingSinceMs: number | null;
  /** Roughly how long that stream has carried no data; null without one. A live peer pings an idle stream. */
  readonly silentMs: number | null;
  /** Whether the outgoing stream is established. */
  readonly sending: boolean;
  /** The number of queued frames. */
  readonly queuedMessages: number;
  /** The size of the queued ordered frames. */
  readonly queuedBytes: number;
  /** The number of outgoing messages dropped. */
  readonly droppedMessages: number;
  readonly receivedMessages: number;
  /** The last round-trip time, including both event loops; null until measured. */
  readonly rttMs: number | null;
}

/** What the transport reports of its peers, besides {@linkcode TransportEvents}. */
export interface PeerCallbacks {
  /** Called when a peer refuses this node or fails authentication: once per reason, until a stream is established. */
  readonly onRefused?: (peer: NodeId, reason: HandshakeRefusal) => void;
  /** Receives the description of a problem with a peer, for logging. */
  readonly onProblem?: (peer: NodeId, what: string) => void;
  /** Receives the notes of peers. */
  readonly onNote?: (peer: NodeId, data: Uint8Array) => void;
}

/** The stream that this node reads from a peer. */
interface IncomingStream {
  readonly watchdog: Watchdog;
  readonly sinceMs: number;
  /** The time without data. Counted in ticks, so that a stalled local event loop is not blamed on the peer. */
  silentMs: number;
}

/**
 * One peer. This node requests a stream from the peer's address, and receives in the response. So it hears only the
 * process at that address, and a refused connection there means that this process is down.
 */
export class Peer {
  readonly outbox: Outbox;
  readonly #id: NodeId;
  readonly #context: PeerContext;
  readonly #client: PeerClient;
  readonly #events: TransportEvents & PeerCallbacks;
  readonly #scope = new Scope();
  /** The refusals reported since a stream was last established. */
  readonly #reported = new Set<HandshakeRefusal>();

  // The incoming stream
  #address: string | null = null;
  /** Aborted when the address changes. */
  #dialing = new AbortController();
  /** Ends the delay before the next attempt to open a stream. */
  #retry: Waker;
  #incoming: IncomingStream | null = null;
  /** The attempt to open that stream. */
  #opening: Omit<IncomingStream, "silentMs"> | null = null;
  /** The boot id of the process that last answered. */
  #bootId: string | null = null;

  // Traffic
  #requestsInFlight = 0;
  #failedRequests = 0;
  #received = 0;
  #rttMs: number | null = null;

  // Failure detection
  #isProbing = false;
  /** Whether the last stream, or the attempt to open it, was ended by its watchdog. */
  #hasTimedOut = false;
  /**
   * When the peer was last found slow. With normal timeouts, each new handshake would use more of the CPU time that it
   * lacks, and none might ever finish.
   */
  #slowAtMs = -Infinity;
  #tickedAtMs = Infinity;
  /** When this process last missed a tick. Its reads and probes are then late too, which says nothing of the peer. */
  #lateAtMs = -Infinity;

  constructor(id: NodeId, context: PeerContext, client: PeerClient, events: TransportEvents & PeerCallbacks) {
    this.#id = id;
    this.#context = context;
    this.#client = client;
    this.#events = events;
    this.#retry = new Waker(context.clock);
    this.outbox = new Outbox(context.limits);
  }

  get #slowFactor(): number {
    return this.#context.clock.nowMs() - this.#slowAtMs < SLOW.forMs ? SLOW.factor : 1;
  }

  get #isLate(): boolean {
    const { clock, limits } = this.#context;
    return clock.nowMs() - this.#lateAtMs < limits.silenceMs * SLOW.factor;
  }

  get isUnused(): boolean {
    return this.#address === null && !this.outbox.isOpen && this.#scope.isIdle;
  }

  stats(): PeerStats {
    const { outbox } = this;
    return {
      address: this.#address,
      receivingSinceMs: this.#incoming?.sinceMs ?? null,
      silentMs: this.#incoming?.silentMs ?? null,
      sending: outbox.isOpen,
      queuedMessages: outbox.length,
      queuedBytes: outbox.orderedBytes,
      droppedMessages: outbox.dropped + this.#failedRequests,
      receivedMessages: this.#received,
      rttMs: this.#rttMs,
    };
  }

  /** Reconnects if the address has changed. Null is for a node that is no longer a member. */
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
   * Returns the body of the stream that the peer has requested. The peer is evidently up, so reconnect to it now. A
   * connection that has been idle for long is abandoned: it may lead to the old address of a replaced container.
   */
  acceptStream(): ReadableStream<Uint8Array> {
    const { clock, limits } = this.#context;
    const opening = this.#opening;
    if (opening && clock.nowMs() - opening.sinceMs > limits.openTimeoutMs) {
      opening.watchdog.abort("The peer has started anew");
    }
    if (this.#incoming && this.#incoming.silentMs > limits.silenceMs) {
      this.#incoming.watchdog.abort("The peer has started anew");
    }
    this.#retry.wake();
    return this.outbox.open();
  }

  send(message: Message): void {
    const { maxRequestsInFlight, maxFrameBytes } = this.#context.limits;
    const address = this.#address;
    const needsRequest = !this.outbox.isOpen && BY_REQUEST.has(message.kind);
    if (needsRequest && address !== null && this.#requestsInFlight < maxRequestsInFlight) {
      this.#scope.spawn(() => this.#post(address, message));
      return;
    }
    if (this.outbox.send(message)) return;
    const why = `Dropped one ${message.kind} over ${maxFrameBytes} bytes`;
    this.#events.onProblem?.(this.#id, why);
  }

  /** Takes a message from a stream or a request. */
  receive(message: Message): void {
    this.#received += 1;
    this.#events.message(message);
  }

  /** Finds out whether the peer's process is down, and emits `gone` or `present`. */
  probe(): void {
    const address = this.#address;
    if (address === null) return this.#events.present(this.#id);
    if (this.#isProbing) return;
    this.#isProbing = true;
    const { probeTimeoutMs } = this.#context.limits;
    this.#scope.spawn(async (signal) => {
      const port = await this.#probePort(address, probeTimeoutMs, signal);
      this.#isProbing = false;
      if (port === "refused") this.#events.gone(this.#id);
      else this.#events.present(this.#id);
    });
  }

  /** Sends keep-alives, and times out idle streams. Call it every `pingIntervalMs`. */
  tick(): void {
    const { clock, limits } = this.#context;
    const nowMs = clock.nowMs();
    if (nowMs - this.#tickedAtMs > 2 * limits.pingIntervalMs) this.#lateAtMs = nowMs;
    this.#tickedAtMs = nowMs;
    this.outbox.tick(nowMs);
    this.#checkIncoming();
  }

  /** Aborts the incoming stream if it has carried no data for too long. */
  #checkIncoming(): void {
    const { limits } = this.#context;
    const stream = this.#incoming;
    const address = this.#address;
    if (stream === null || address === null) return;

    const wasOverdue = stream.silentMs > limits.silenceMs;
    stream.silentMs += limits.pingIntervalMs;
    const abort = (): void => stream.watchdog.abort("The peer sent no data within the timeout");
    if (stream.silentMs > limits.silenceMs * SLOW.factor) return abort();
    if (wasOverdue || stream.silentMs <= limits.silenceMs) return;

    // The normal timeout has just expired. If the port accepts connections, the peer is only slow: keep the stream.
    this.#scope.spawn(async (signal) => {
      const port = await this.#probePort(address, limits.pingIntervalMs, signal);
      if (port !== "listening" && !this.#isLate && stream.silentMs > limits.silenceMs) abort();
    });
  }

  async stop(): Promise<void> {
    this.#scope.abort();
    this.setAddress(null);
    this.outbox.close();
    await this.#scope.close();
  }

  async #post(address: string, message: Message): Promise<void> {
    const body = encodeFrame(message).subarray(FRAME_HEADER_BYTES);
    this.#requestsInFlight += 1;
    try {
      await this.#client.post({ id: this.#id, address }, MESSAGE_PATH, body, {
        timeoutMs: this.#context.limits.requestTimeoutMs * this.#slowFactor,
        signal: this.#scope.signal,
      });
    } catch (error) {
      // No retry here: the core repeats the election.
      this.#failedRequests += 1;
      this.#reportRefusal(error);
    } finally {
      this.#requestsInFlight -= 1;
    }
  }

  #reportRefusal(error: unknown): void {
    if (!(error instanceof HandshakeRefusedError)) return;
    if (this.#reported.has(error.reason)) return;
    this.#reported.add(error.reason);
    this.#events.onProblem?.(this.#id, error.message);
    this.#events.onRefused?.(this.#id, error.reason);
  }

  /** Tries a TCP connection. `fetch` would be slower, and reports the cause of a failure only as text. */
  async #probePort(
    address: string,
    timeoutMs: number,
    signal: AbortSignal,
  ): Promise<"listening" | "refused" | "unknown"> {
    const { kind } = await withDeadline(
      this.#context.clock,
      timeoutMs,
      signal,
      (deadline) => probePort(parseAddress(address), deadline),
    );
    return signal.aborted ? "unknown" : kind;
  }

  /** Returns whether the peer's port refuses connections, and updates whether the peer counts as slow. */
  async #isRefusing(address: string, signal: AbortSignal): Promise<boolean> {
    const { clock, limits } = this.#context;
    const port = await this.#probePort(address, limits.openTimeoutMs, signal);
    if (port !== "listening") this.#slowAtMs = -Infinity;
    else if (this.#hasTimedOut) this.#slowAtMs = clock.nowMs();
    this.#hasTimedOut = false;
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

  /** Reconnects the stream in a loop. Emits `gone` when a stream broke and a connection is then refused. */
  async #keepReceiving(address: string, signal: AbortSignal): Promise<void> {
    const { clock, limits, random } = this.#context;
    // Consecutive attempts that established no stream.
    let failures = 0;
    // Streams that have broken since the last stable one.
    let quickBreaks = 0;
    // Whether a stream has broken since `gone` was last emitted.
    let hasBroken = false;

    while (!signal.aborted) {
      let isRefused = await this.#isRefusing(address, signal);
      const lastedMs = isRefused ? null : await this.#readStream(address, signal);
      if (signal.aborted) return;

      let attempts: number;
      if (lastedMs === null) {
        failures += 1;
        attempts = failures;
      } else {
        // Discard any wake-up from before the break.
        this.#retry = new Waker(clock);
        if (lastedMs >= limits.stableMs) quickBreaks = 0;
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
        this.#events.gone(this.#id);
      }
      if (attempts === 0 || signal.aborted) continue;
      await this.#retry.sleep(retryDelayMs(attempts, isRefused, limits, random));
    }
  }

  /** Opens a stream and reads it to its end. Returns how long it lasted, or null if it was not established. */
  async #readStream(address: string, signal: AbortSignal): Promise<number | null> {
    const { clock, limits } = this.#context;
    const id = this.#id;
    using watchdog = new Watchdog(clock, signal);
    watchdog.signal.addEventListener("abort", () => {
      this.#hasTimedOut = !signal.aborted;
    });
    watchdog.arm(limits.openTimeoutMs * this.#slowFactor, "The peer did not answer in time");
    this.#opening = { watchdog, sinceMs: clock.nowMs() };
    // Every failure leads to a retry. Only refusals are reported, since a peer that is down fails all the time.
    const opened = await this.#client.open({ id, address }, STREAM_PATH, watchdog.signal).catch((error) =>
      this.#reportRefusal(error)
    );
    if (this.#opening?.watchdog === watchdog) this.#opening = null;
    if (!opened) return null;
    watchdog.disarm();

    const stream = { watchdog, sinceMs: clock.nowMs(), silentMs: 0 };
    if (!signal.aborted) {
      // A new boot ID means that the peer restarted too quickly for a probe to be refused.
      const isReplaced = this.#bootId !== null && this.#bootId !== opened.bootId;
      this.#bootId = opened.bootId;
      this.#incoming = stream;
      this.#reported.clear();
      if (isReplaced) this.#events.gone(id);
      this.#events.present(id);
    }

    const why = await this.#deliverAll(opened.chunks, stream);
    if (signal.aborted) return null;
    this.#incoming = null;
    this.#events.onProblem?.(id, `The stream from the peer broke: ${why}`);
    return clock.nowMs() - stream.sinceMs;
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
        for (const frame of frames) this.#deliver(frame);
        isDelivering = false;
      }
      return "The peer ended the stream";
    } catch (error) {
      // An error of the node itself is a bug, and must not be mistaken for a broken stream.
      if (isDelivering) throw error;
      return messageOf(error);
    }
  }

  #deliver(frame: Frame): void {
    switch (frame.kind) {
      case "ping":
        this.outbox.send({ ...frame, kind: "pong" });
        return;
      case "pong":
        this.#rttMs = this.#context.clock.nowMs() - frame.sentAtUs / 1000;
        return;
      case "note":
        return this.#events.onNote?.(this.#id, frame.data);
      default:
        return this.receive(frame);
    }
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
