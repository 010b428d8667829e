/**
 * The send queues of one peer. Heartbeats and votes overtake bulk data, so that a backlog of entries does not cause an
 * election. Raft tolerates lost messages, so a full queue drops frames instead of blocking.
 *
 * @module
 */
import { Buffer } from "node:buffer";
import { encodeFrame, type Frame, isMessage } from "./codec.ts";
import type { HttpTransportLimits } from "./limits.ts";

/** These keep their order. Other frames, such as votes and heartbeats, are urgent and overtake them. */
const ORDERED: ReadonlySet<Frame["kind"]> = new Set([
  "append",
  "append_response",
  "snapshot_chunk",
  "snapshot_response",
  "forward",
  "forward_refused",
]);

interface QueuedFrame {
  readonly bytes: Uint8Array;
  /** Only Raft messages count as dropped; pings and notes do not. */
  readonly isMessage: boolean;
}

/**
 * The frames for one peer, and the response body in which it reads them. Frames leave the bounded queues only when the
 * reader pulls, so a stalled reader can't make memory grow.
 */
export class PeerOutbox {
  readonly #limits: HttpTransportLimits;
  readonly #urgent: QueuedFrame[] = [];
  readonly #ordered: QueuedFrame[] = [];
  #orderedBytes = 0;
  #dropped = 0;
  #stream: ReadableStreamDefaultController<Uint8Array> | null = null;
  /** Whether the reader is waiting for data. */
  #isPulled = false;
  /** The time from the last frame to the next tick, in whole ticks. */
  #idleMs = 0;
  /** How long frames have been queued without the reader taking any. */
  #stalledMs = 0;
  #sincePingMs = 0;

  constructor(limits: HttpTransportLimits) {
    this.#limits = limits;
  }

  get isOpen(): boolean {
    return this.#stream !== null;
  }

  get length(): number {
    return this.#urgent.length + this.#ordered.length;
  }

  get orderedBytes(): number {
    return this.#orderedBytes;
  }

  /** The number of Raft messages that were dropped so far. */
  get dropped(): number {
    return this.#dropped;
  }

  /** Starts a new stream, and closes the previous one. */
  open(): ReadableStream<Uint8Array> {
    this.close();
    this.#sincePingMs = Infinity;
    let opened: ReadableStreamDefaultController<Uint8Array>;
    return new ReadableStream(
      {
        start: (controller) => {
          opened = controller;
          this.#stream = controller;
        },
        pull: () => {
          this.#isPulled = true;
          this.#flush();
        },
        cancel: () => {
          // A newer stream may have replaced this one.
          if (this.#stream !== opened) return;
          // Forget the stream first, because closing a cancelled stream throws.
          this.#stream = null;
          this.close();
        },
      },
      { highWaterMark: 0 },
    );
  }

  /** Ends the stream, and drops the queued frames. */
  close(): void {
    this.#stream?.close();
    this.#stream = null;
    this.#isPulled = false;
    this.#stalledMs = 0;
    this.#orderedBytes = 0;
    this.#countDropped([...this.#urgent.splice(0), ...this.#ordered.splice(0)]);
  }

  /** Queues a frame, or drops it if there is no stream. Returns false if it exceeds `maxFrameBytes`. */
  send(frame: Frame): boolean {
    const bytes = encodeFrame(frame);
    const queued = { bytes, isMessage: isMessage(frame) };
    const fits = bytes.length <= this.#limits.maxFrameBytes;
    if (!fits || !this.isOpen) this.#countDropped([queued]);
    else if (ORDERED.has(frame.kind)) this.#queueOrdered(queued);
    else this.#queueUrgent(queued);

    this.#idleMs = 0;
    // Defer the flush, so that all frames of one turn share a write.
    if (this.length === 1) queueMicrotask(() => this.#flush());
    return fits;
  }

  /** A full queue drops its oldest frame, which is the most likely to be obsolete. */
  #queueUrgent(frame: QueuedFrame): void {
    this.#urgent.push(frame);
    if (this.#urgent.length > this.#limits.maxUrgentMessages) this.#countDropped(this.#urgent.splice(0, 1));
  }

  /** A full queue drops the new frame, because the follower would reject every append after a gap. */
  #queueOrdered(frame: QueuedFrame): void {
    const { maxQueueMessages, maxQueueBytes } = this.#limits;
    if (this.#ordered.length >= maxQueueMessages || this.#orderedBytes + frame.bytes.length > maxQueueBytes) {
      this.#countDropped([frame]);
      return;
    }
    this.#ordered.push(frame);
    this.#orderedBytes += frame.bytes.length;
  }

  /** Pings an idle stream, and closes a stalled one. Call it every `pingIntervalMs`. */
  tick(nowMs: number): void {
    const { pingIntervalMs, rttIntervalMs, silenceMs, stallMs } = this.#limits;
    this.#sincePingMs += pingIntervalMs;
    const isRttDue = this.#sincePingMs >= rttIntervalMs;
    if (this.length > 0) {
      this.#stalledMs += pingIntervalMs;
      if (this.#stalledMs > stallMs) this.close();
    } else if (this.#idleMs >= silenceMs / 2 || isRttDue) {
      // An idle stream needs the ping as a keep-alive, and a busy one to measure the round-trip time.
      this.#sincePingMs = 0;
      this.send({ kind: "ping", sentAtUs: Math.floor(nowMs * 1000) });
    }
    this.#idleMs += pingIntervalMs;
  }

  /** Hands a waiting reader one chunk, with the urgent frames first. */
  #flush(): void {
    if (!this.#isPulled || this.length === 0) return;
    const chunks: Uint8Array[] = [];
    let size = 0;
    while (size < this.#limits.maxChunkBytes) {
      const isOrdered = this.#urgent.length === 0;
      const next = (isOrdered ? this.#ordered : this.#urgent).shift();
      if (!next) break;
      chunks.push(next.bytes);
      size += next.bytes.length;
      if (isOrdered) this.#orderedBytes -= next.bytes.length;
    }
    this.#isPulled = false;
    this.#stalledMs = 0;
    this.#stream?.enqueue(Buffer.concat(chunks));
  }

  #countDropped(frames: readonly QueuedFrame[]): void {
    this.#dropped += frames.filter((frame) => frame.isMessage).length;
  }
}
