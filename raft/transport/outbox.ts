import { Buffer } from "node:buffer";
import { encodeFrame, type Frame } from "./codec.ts";
import type { HttpTransportLimits } from "./protocol.ts";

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
  readonly isMessage: boolean;
}

/**
 * The frames for one peer, and the response body in which it reads them. Frames leave the bounded queues only when the
 * reader pulls, so a stalled reader can't make memory grow.
 */
export class Outbox {
  readonly #limits: HttpTransportLimits;
  readonly #urgent: QueuedFrame[] = [];
  readonly #ordered: QueuedFrame[] = [];
  #orderedBytes = 0;
  #dropped = 0;
  #stream: ReadableStreamDefaultController<Uint8Array> | null = null;
  #isPulled = false;
  #hasSent = false;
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
    let own: ReadableStreamDefaultController<Uint8Array>;
    return new ReadableStream({
      start: (controller) => {
        this.#stream = own = controller;
      },
      pull: () => {
        this.#isPulled = true;
        this.#flush();
      },
      cancel: () => {
        if (this.#stream !== own) return;
        this.#stream = null;
        this.close();
      },
    }, { highWaterMark: 0 });
  }

  /** Ends the stream, and drops the queued frames. */
  close(): void {
    this.#stream?.close();
    this.#stream = null;
    this.#isPulled = false;
    this.#stalledMs = this.#orderedBytes = 0;
    this.#drop([...this.#urgent.splice(0), ...this.#ordered.splice(0)]);
  }

  /**
   * Queues a frame if there is a stream. A full urgent queue drops its oldest frame, and a full ordered queue the new
   * one. Returns false if the frame exceeds `maxFrameBytes`.
   */
  send(frame: Frame): boolean {
    const limits = this.#limits;
    const bytes = encodeFrame(frame);
    const queued = { bytes, isMessage: "term" in frame };
    const fits = bytes.length <= limits.maxFrameBytes;
    if (!fits || !this.isOpen) this.#drop([queued]);
    else if (!ORDERED.has(frame.kind)) {
      if (this.#urgent.push(queued) > limits.maxUrgentMessages) this.#drop(this.#urgent.splice(0, 1));
    } else if (
      this.#ordered.length < limits.maxQueueMessages && this.#orderedBytes + bytes.length <= limits.maxQueueBytes
    ) {
      this.#ordered.push(queued);
      this.#orderedBytes += bytes.length;
    } else this.#drop([queued]);
    this.#hasSent = true;
    // The frames of one turn go in one write.
    if (this.length === 1) queueMicrotask(() => this.#flush());
    return fits;
  }

  /** Pings an idle stream, and closes a stalled one. Call it every `pingIntervalMs`. */
  tick(nowMs: number): void {
    const { pingIntervalMs, rttIntervalMs, stallMs } = this.#limits;
    this.#sincePingMs += pingIntervalMs;
    if (this.length > 0) {
      this.#stalledMs += pingIntervalMs;
      if (this.#stalledMs > stallMs) this.close();
    } else if (!this.#hasSent || this.#sincePingMs >= rttIntervalMs) {
      this.#sincePingMs = 0;
      this.send({ kind: "ping", sentAtUs: Math.floor(nowMs * 1000) });
    }
    this.#hasSent = false;
  }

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

  #drop(frames: readonly QueuedFrame[]): void {
    this.#dropped += frames.filter(({ isMessage }) => isMessage).length;
  }
}
