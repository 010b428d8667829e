/**
 * A bounded, in-memory journal of what a node has observed, such as elections and failovers. `/v1/events` streams it,
 * and a client resumes by sequence number.
 *
 * @module
 */

/** How many events a node remembers. */
export const MAX_EVENTS = 1024;

/** The kinds of events, in the order in which they are documented. */
export const EVENT_KINDS = [
  "stage",
  "leader",
  "raft_role",
  "members",
  "disk",
  "snapshot",
  "phase",
  "failover",
  "primary",
  "paused",
  "mode",
  "database_node",
  "tags",
  "maintenance",
  "task",
  "config",
  "postgres",
  "log_level",
  "metrics_reset",
] as const;

/** An event without its sequence number and time. */
export interface EventDraft {
  readonly kind: typeof EVENT_KINDS[number];
  /** A sentence for people, without its final period. */
  readonly text: string;
  /** Machine-readable details. */
  readonly fields: Readonly<Record<string, unknown>>;
}

/** A recorded event. */
interface NodeEvent extends EventDraft {
  /** Counts from 1 since the node's start. */
  readonly sequence: number;
  /** Unix milliseconds by this node's clock. */
  readonly atMs: number;
}

/** The last events of a node. */
export class EventJournal {
  /** A random ID that distinguishes the journals of two starts of a node. */
  readonly boot = crypto.getRandomValues(new Uint8Array(4)).toHex();
  readonly #events: NodeEvent[] = [];
  readonly #listeners = new Set<() => void>();
  #lastSequence = 0;

  /** Appends an event, evicts the oldest if the journal is full, and notifies the listeners. */
  record(event: EventDraft): void {
    this.#lastSequence += 1;
    this.#events.push({ ...event, sequence: this.#lastSequence, atMs: Date.now() });
    if (this.#events.length > MAX_EVENTS) this.#events.shift();
    // Iterate over a copy, because a listener may subscribe or unsubscribe.
    for (const listener of [...this.#listeners]) listener();
  }

  /** The newest sequence number; 0 before the first event. */
  last(): number {
    return this.#lastSequence;
  }

  /** The oldest retained sequence number; `last() + 1` if the journal is empty. */
  oldest(): number {
    return this.#lastSequence - this.#events.length + 1;
  }

  /** Returns an event; null if it was evicted or has not happened yet. */
  at(sequence: number): NodeEvent | null {
    return this.#events[sequence - this.oldest()] ?? null;
  }

  /** Calls `listener` synchronously after each new event. Returns a function that unsubscribes. */
  onEvent(listener: () => void): () => void {
    this.#listeners.add(listener);
    return () => this.#listeners.delete(listener);
  }
}
