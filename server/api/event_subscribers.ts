import type { EventJournal, NodeEvent } from "../observe/mod.ts";
import { Problem } from "../request/mod.ts";
import { followStream } from "./follow.ts";

/** The interval of keep-alive messages to a subscriber. */
const KEEP_ALIVE_INTERVAL_MS = 5000;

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
export interface EventStreamOptions<T> {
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
export interface EventSubscribers {
  follow<T>(options: EventStreamOptions<T>): ReadableStream<T>;
}

/**
 * Creates an empty set of subscribers.
 *
 * @param max The maximum number of concurrent subscribers.
 */
export function createEventSubscribers(max: number): EventSubscribers {
  const state = { count: 0 };
  return {
    follow: (options) => {
      if (state.count >= max) {
        throw new Problem(
          "busy",
          `${max} clients follow this node's events; end some, or ask another node`,
          { headers: { "retry-after": "1" } },
        );
      }
      return createEventStream(state, options);
    },
  };
}

interface JournalCursor {
  after: number;
  /** Whether the cursor came from another journal and the gap is not reported yet. */
  isForeign: boolean;
}

/** Returns the next message, or null if there is none. */
function nextChunk<T>(
  { journal, format }: EventStreamOptions<T>,
  cursor: JournalCursor,
): T | null {
  const oldest = journal.oldest();
  if (cursor.isForeign || cursor.after + 1 < oldest) {
    const count = cursor.isForeign ? null : oldest - cursor.after - 1;
    cursor.isForeign = false;
    cursor.after = oldest - 1;
    return format.lost(count, cursor.after);
  }
  while (cursor.after < journal.last()) {
    cursor.after += 1;
    const event = journal.at(cursor.after);
    const told = event ? format.event(event) : null;
    if (told !== null) return told;
  }
  return null;
}

function createEventStream<T>(
  state: { count: number },
  options: EventStreamOptions<T>,
): ReadableStream<T> {
  const { journal, format, signal, stopSignal, once } = options;
  const { after, isStranger = false } = options;
  const cursor: JournalCursor = { after, isForeign: isStranger };
  return followStream({
    signal,
    first: format.started(after),
    keepAlive: () => format.alive(),
    next: (end) => {
      const chunk = nextChunk(options, cursor);
      if (chunk !== null) return [chunk];
      if (stopSignal.aborted) end(format.stopping());
      else if (once) end();
      return [];
    },
    subscribe: ({ changed, tick }) => {
      state.count += 1;
      const unsubscribe = journal.onEvent(changed);
      const timer = setInterval(tick, KEEP_ALIVE_INTERVAL_MS);
      stopSignal.addEventListener("abort", changed);
      return () => {
        state.count -= 1;
        unsubscribe();
        clearInterval(timer);
        stopSignal.removeEventListener("abort", changed);
      };
    },
  });
}
