import { systemClock, Waker } from "../../../base/mod.ts";
import { type CallerLoad, COPIES, type Release } from "./caller_load.ts";

/** How a source notifies a stream. */
export interface StreamListener {
  /** The source may have new messages. */
  changed(): void;
  /** A keep-alive message is due. */
  tick(): void;
}

/** A cursor into a journal or a history. */
interface StreamSource<T> {
  readonly first: T;
  /** Advances the cursor. Returns no messages if there is nothing new. Calls `end` to close the stream. */
  next(end: (last?: T) => void): readonly T[];
  /** The keep-alive message; null if the client wants none. */
  keepAlive(): T | null;
  /** Returns a last message if the stream must close now, even if the client is not reading. */
  mustEnd?(): T | null;
  /** Returns a function that unsubscribes. */
  subscribe(listener: StreamListener): () => void;
  /** Aborted when the client disconnects. */
  readonly signal: AbortSignal;
  /** Messages that may be large are made only while this caller has room for them. */
  readonly load?: CallerLoad | undefined;
}

/** Creates a pull stream. It reads the source only when the client reads, so a slow client needs no queue. */
export function followStream<T>(source: StreamSource<T>): ReadableStream<T> {
  const { signal, load } = source;
  const waker = new Waker(systemClock());
  let out: ReadableStreamDefaultController<T>;
  let unsubscribe: () => void;
  let isEnded = false;
  let isDue = false;
  /** Held from the making of messages until they are taken. */
  let giveBack: Release | undefined;

  const release = (): void => {
    if (isEnded) return;
    isEnded = true;
    unsubscribe();
    giveBack?.();
    signal.removeEventListener("abort", changed);
    waker.wake();
  };
  const end = (last?: T): void => {
    if (isEnded) return;
    if (last !== undefined) out.enqueue(last);
    out.close();
    release();
  };
  const changed = (): void => {
    if (signal.aborted) return end();
    const last = source.mustEnd?.() ?? null;
    if (last !== null) end(last);
    waker.wake();
  };
  const tick = (): void => {
    isDue = true;
    changed();
  };

  return new ReadableStream<T>({
    start(controller): void {
      out = controller;
      unsubscribe = source.subscribe({ changed, tick });
      signal.addEventListener("abort", changed);
      out.enqueue(source.first);
      changed();
    },
    async pull(): Promise<void> {
      giveBack?.();
      while (!isEnded) {
        // The size is known only afterwards, so each stream looks for itself whether there is room.
        if (load?.isFull) {
          do (await load.take(0))(); while (load.isOverBound && !isEnded);
        }
        if (isEnded) return;
        const messages = source.next(end);
        if (!isEnded) giveBack = load?.hold(COPIES * messages.reduce((sum, one) => sum + sizeOf(one), 0));
        for (const message of messages) out.enqueue(message);
        if (isEnded || messages.length > 0) return;
        const keepAlive = isDue ? source.keepAlive() : null;
        isDue = false;
        if (keepAlive !== null) return out.enqueue(keepAlive);
        await waker.sleep();
      }
    },
    cancel: release,
  }, { highWaterMark: 0 });
}

/** A message is a text, bytes, or a server-sent event. */
function sizeOf(message: unknown): number {
  const { length = 0, data = "" } = Object(message);
  return length + data.length;
}
