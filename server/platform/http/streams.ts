import { createWaker, systemClock } from "../../../base/mod.ts";
import type { EventJournal, NodeEvent } from "../observe/event_journal.ts";
import { busyProblem } from "./problem.ts";

/** The interval of keep-alive messages to a subscriber. */
const KEEP_ALIVE_INTERVAL_MS = 5000;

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
}

/** Creates a pull stream. It reads the source only when the client reads, so a slow client needs no queue. */
export function followStream<T>(source: StreamSource<T>): ReadableStream<T> {
  const { signal } = source;
  const waker = createWaker(systemClock());
  let out: ReadableStreamDefaultController<T>;
  let unsubscribe: () => void;
  let isEnded = false;
  let isDue = false;

  const release = (): void => {
    if (isEnded) return;
    isEnded = true;
    unsubscribe();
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
      while (!isEnded) {
        const messages = source.next(end);
        for (const message of messages) out.enqueue(message);
        if (isEnded || messages.length > 0) return;
        const keepAlive = isDue ? source.keepAlive() : null;
        isDue = false;
        if (keepAlive !== null) return out.enqueue(keepAlive);
        await waker.sleep();
      }
    },
    cancel: release,
  });
}

/** Formats the messages of an event stream. */
export interface EventStreamFormat<T> {
  /** The first message. The subscriber has all events up to `after`. */
  started(after: number): T;
  /** An event; null if it is filtered out. */
  event(event: NodeEvent): T | null;
  /** A gap of `count` events (null if unknown). The stream continues after `after`. */
  lost(count: number | null, after: number): T;
  alive(): T;
  stopping(): T;
}

/** The options of one subscription. */
interface EventStreamOptions<T> {
  readonly journal: EventJournal;
  /** The sequence number of the last event that the subscriber has. */
  readonly after: number;
  /**
   * Whether the subscriber's last event came from another journal.
   *
   * @default {false}
   */
  readonly isStranger?: boolean;
  /** Whether the stream ends after the retained events. */
  readonly once: boolean;
  /** Aborted when the subscriber disconnects. */
  readonly signal: AbortSignal;
  /** Aborted when the node stops. */
  readonly stopSignal: AbortSignal;
  readonly format: EventStreamFormat<T>;
}

/** Serves a journal's subscribers. Each is only a cursor into the journal, without a queue. */
export class EventSubscribers {
  readonly #max: number;
  #count = 0;

  constructor(max: number) {
    this.#max = max;
  }

  follow<T>(
    { journal, after, isStranger, once, signal, stopSignal, format }:
      EventStreamOptions<T>,
  ): ReadableStream<T> {
    if (this.#count >= this.#max) {
      throw busyProblem(
        `${this.#max} clients follow this node's events; end some, or ask another node`,
      );
    }
    return followStream({
      signal,
      first: format.started(after),
      keepAlive: () => format.alive(),
      next: (end) => {
        const beforeOldest = journal.oldest() - 1;
        if (isStranger || after < beforeOldest) {
          const count = isStranger ? null : beforeOldest - after;
          isStranger = false;
          after = beforeOldest;
          return [format.lost(count, after)];
        }
        while (after < journal.last()) {
          const event = journal.at(++after);
          const message = event && format.event(event);
          if (message !== null) return [message];
        }
        if (stopSignal.aborted) end(format.stopping());
        else if (once) end();
        return [];
      },
      subscribe: ({ changed, tick }) => {
        this.#count += 1;
        const unsubscribe = journal.onEvent(changed);
        const timer = setInterval(tick, KEEP_ALIVE_INTERVAL_MS);
        stopSignal.addEventListener("abort", changed);
        return () => {
          this.#count -= 1;
          unsubscribe();
          clearInterval(timer);
          stopSignal.removeEventListener("abort", changed);
        };
      },
    });
  }
}
