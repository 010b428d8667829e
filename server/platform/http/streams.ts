/**
 * Streams a growing source, such as the event journal or the key history, to one client. The source is read only when
 * the client is ready, so a slow client needs no queue.
 *
 * @module
 */
import { systemClock, Waker } from "../../../base/mod.ts";
import { type CallerLoad, type Release, RESPONSE_COPIES } from "./caller_load.ts";

/** How a source notifies a stream. */
export interface StreamListener {
  /** The source may have new messages. */
  changed(): void;
  /** A keep-alive message is due. */
  tick(): void;
}

/** A cursor into a journal or a history. */
interface StreamSource<T> {
  /** The message that opens the stream. */
  readonly first: T;
  /**
   * Advances the cursor. Returns no messages if there is nothing new. It may call `end` to close the stream, and must
   * then return no messages.
   */
  next(end: (last?: T) => void): readonly T[];
  /** The keep-alive message; null if the client wants none. */
  keepAlive(): T | null;
  /** Returns a last message if the stream must close now, even if the client is not reading. */
  mustEnd?(): T | null;
  /** Returns a function that unsubscribes. */
  subscribe(listener: StreamListener): () => void;
  /** Aborted when the client disconnects. */
  readonly signal: AbortSignal;
  /** The caller's quota, for sources with large messages. They are read only while the caller is below it. */
  readonly load?: CallerLoad | undefined;
}

/** Creates a stream that follows a source until the client disconnects, or the source ends it. */
export function followStream<T>(source: StreamSource<T>): ReadableStream<T> {
  // The stream calls `start` synchronously. With a high-water mark of 0, it calls `pull` only for a pending read.
  let follower: Follower<T>;
  return new ReadableStream<T>(
    {
      start(controller): void {
        follower = new Follower(source, controller);
      },
      pull: () => follower.pull(),
      cancel: () => follower.release(),
    },
    { highWaterMark: 0 },
  );
}

/** Copies a source's messages into one stream, one batch for each read of the client. */
class Follower<T> {
  readonly #waker = new Waker(systemClock());
  readonly #unsubscribe: () => void;
  #isEnded = false;
  #isKeepAliveDue = false;
  /** Releases the quota of the last batch, which counts until the client has read it. */
  #releaseBatch: Release | undefined;

  constructor(
    private readonly source: StreamSource<T>,
    private readonly controller: ReadableStreamDefaultController<T>,
  ) {
    this.#unsubscribe = source.subscribe({ changed: this.#onChange, tick: this.#onTick });
    source.signal.addEventListener("abort", this.#onChange);
    controller.enqueue(source.first);
    // The client may have disconnected before the listener was added.
    this.#onChange();
  }

  /** Waits for the next batch or keep-alive message, and enqueues it. */
  async pull(): Promise<void> {
    const { source, controller } = this;
    const { load } = source;
    // The client asks for more, so it has read the previous batch.
    this.#releaseBatch?.();

    while (!this.#isEnded) {
      // A batch's size is unknown until it is read, so nothing can be reserved. Queue up, and check again after waking,
      // because another stream may have been first. No await may come between that check and the read.
      let mustWait = load?.mustWait;
      while (load && mustWait) {
        const release = await load.holdWhenAvailable(0);
        release();
        if (this.#isEnded) return;
        // This stream has had its turn, so it no longer yields to other waiters.
        mustWait = load.isOverQuota;
      }

      const count = this.#enqueueBatch();
      if (this.#isEnded || count > 0) return;

      const keepAlive = this.#isKeepAliveDue ? source.keepAlive() : null;
      this.#isKeepAliveDue = false;
      if (keepAlive !== null) return controller.enqueue(keepAlive);
      await this.#waker.sleep();
    }
  }

  /** Detaches from the source, and lets a pending `pull()` return. */
  release(): void {
    if (this.#isEnded) return;
    this.#isEnded = true;
    this.#unsubscribe();
    this.#releaseBatch?.();
    this.source.signal.removeEventListener("abort", this.#onChange);
    this.#waker.wake();
  }

  /** Enqueues the source's new messages, and charges them to the caller's quota. Returns their number. */
  #enqueueBatch(): number {
    const { load } = this.source;
    const messages = this.source.next(this.#end);
    // After the end of the stream, nothing would release the charge.
    if (load && !this.#isEnded) {
      const bytes = messages.reduce((sum, message) => sum + sizeOf(message), 0);
      this.#releaseBatch = load.hold(RESPONSE_COPIES * bytes);
    }
    for (const message of messages) this.controller.enqueue(message);
    return messages.length;
  }

  readonly #end = (last?: T): void => {
    if (this.#isEnded) return;
    if (last !== undefined) this.controller.enqueue(last);
    this.controller.close();
    this.release();
  };

  readonly #onChange = (): void => {
    if (this.source.signal.aborted) return this.#end();
    const last = this.source.mustEnd?.() ?? null;
    if (last !== null) this.#end(last);
    this.#waker.wake();
  };

  readonly #onTick = (): void => {
    this.#isKeepAliveDue = true;
    this.#onChange();
  };
}

/** Estimates the size of a string, a byte array or a server-sent event. */
function sizeOf(message: unknown): number {
  // Strings and byte arrays have `length`, and events have `data`. Anything else counts as empty.
  const { length = 0, data = "" } = Object(message);
  return length + data.length;
}
