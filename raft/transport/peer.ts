/**
 * The traffic with one peer. Each direction has its own stream, which the receiving side requests: `receiver.ts` reads
 * the one from the peer, and `outbox.ts` writes the one to it. Elections do not wait for a stream, and fall back to
 * single requests.
 *
 * @module
 */
import { Scope } from "../../base/mod.ts";
import type { Message, NodeId } from "../core/mod.ts";
import type { TransportEvents } from "../ports.ts";
import type { PeerClient } from "./client.ts";
import { encodeFrame, type Frame, FRAME_HEADER_BYTES } from "./codec.ts";
import { probePeerPort, SlownessDetector } from "./liveness.ts";
import { PeerOutbox } from "./outbox.ts";
import { type HandshakeRefusal, HandshakeRefusedError, MESSAGE_PATH, type PeerContext } from "./protocol.ts";
import { StreamReceiver } from "./receiver.ts";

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

/** Sends messages to one peer, and turns what arrives from it into the transport's events. */
export class Peer {
  readonly outbox: PeerOutbox;
  readonly #id: NodeId;
  readonly #context: PeerContext;
  readonly #client: PeerClient;
  readonly #events: TransportEvents & PeerCallbacks;
  readonly #slowness: SlownessDetector;
  readonly #receiver: StreamReceiver;
  readonly #scope = new Scope();
  /** The refusals reported since a stream was last established. */
  readonly #reportedRefusals = new Set<HandshakeRefusal>();

  #requestsInFlight = 0;
  #isProbing = false;

  // Statistics
  #failedRequests = 0;
  #received = 0;
  #rttMs: number | null = null;

  constructor(id: NodeId, context: PeerContext, client: PeerClient, events: TransportEvents & PeerCallbacks) {
    this.#id = id;
    this.#context = context;
    this.#client = client;
    this.#events = events;
    this.#slowness = new SlownessDetector(context);
    this.#receiver = new StreamReceiver({
      id,
      context,
      client,
      scope: this.#scope,
      slowness: this.#slowness,
      events: {
        established: () => {
          this.#reportedRefusals.clear();
          events.present(id);
        },
        frame: (frame) => this.#deliver(frame),
        broken: (why) => events.onProblem?.(id, `The stream from the peer failed: ${why}`),
        openFailed: (error) => this.#reportRefusal(error),
        down: () => events.gone(id),
      },
    });
    this.outbox = new PeerOutbox(context.limits);
  }

  /** Whether the transport may forget this peer: it has no address, no stream and no running task. */
  get isUnused(): boolean {
    return this.#receiver.address === null && !this.outbox.isOpen && this.#scope.isIdle;
  }

  stats(): PeerStats {
    const { outbox } = this;
    return {
      address: this.#receiver.address,
      receivingSinceMs: this.#receiver.stream?.sinceMs ?? null,
      silentMs: this.#receiver.stream?.silentMs ?? null,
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
    this.#receiver.setAddress(address);
  }

  /** Returns the body of the stream that the peer has requested. The peer is evidently up, so reconnect to it now. */
  acceptStream(): ReadableStream<Uint8Array> {
    this.#receiver.reconnectIfStale();
    return this.outbox.open();
  }

  /** Sends a message, or drops it if it cannot be sent now. Raft retransmits what is lost. */
  send(message: Message): void {
    const { maxRequestsInFlight, maxFrameBytes } = this.#context.limits;
    const address = this.#receiver.address;
    const needsRequest = !this.outbox.isOpen && BY_REQUEST.has(message.kind);
    if (needsRequest && address !== null && this.#requestsInFlight < maxRequestsInFlight) {
      this.#scope.spawn(() => this.#post(address, message));
      return;
    }
    const isWithinSizeLimit = this.outbox.send(message);
    if (isWithinSizeLimit) return;
    const why = `Dropped a message of type ${message.kind} that exceeds ${maxFrameBytes} bytes`;
    this.#events.onProblem?.(this.#id, why);
  }

  /** Takes a message from a stream or a request. */
  receive(message: Message): void {
    this.#received += 1;
    this.#events.message(message);
  }

  /** Finds out whether the peer's process is down, and emits `gone` or `present`. */
  probe(): void {
    const address = this.#receiver.address;
    // Only a refused connection counts as `gone`. `present` also covers a peer that cannot be probed.
    if (address === null) return this.#events.present(this.#id);
    // The probe in progress answers this call too.
    if (this.#isProbing) return;
    this.#isProbing = true;
    const { probeTimeoutMs } = this.#context.limits;
    this.#scope.spawn(async (signal) => {
      const port = await probePeerPort(this.#context.clock, address, probeTimeoutMs, signal);
      this.#isProbing = false;
      if (port === "refused") this.#events.gone(this.#id);
      else this.#events.present(this.#id);
    });
  }

  /** Sends keep-alives, and times out idle streams. Call it every `pingIntervalMs`. */
  tick(): void {
    const nowMs = this.#context.clock.nowMs();
    this.#slowness.onTick(nowMs);
    this.outbox.tick(nowMs);
    this.#receiver.tick();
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
        timeoutMs: this.#context.limits.requestTimeoutMs * this.#slowness.timeoutFactor,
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

  /** Reports each reason for a refusal once. Other errors are ignored, since a peer that is down fails all the time. */
  #reportRefusal(error: unknown): void {
    if (!(error instanceof HandshakeRefusedError)) return;
    if (this.#reportedRefusals.has(error.reason)) return;
    this.#reportedRefusals.add(error.reason);
    this.#events.onProblem?.(this.#id, error.message);
    this.#events.onRefused?.(this.#id, error.reason);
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
