/** How many events a node remembers. */
export const MAX_EVENTS = 1024;

/** All kinds, in the order in which they are described. */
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
  "data_member",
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
  #last = 0;

  record(event: EventDraft): void {
    this.#events.push({ ...event, sequence: ++this.#last, atMs: Date.now() });
    if (this.#events.length > MAX_EVENTS) this.#events.shift();
    for (const listener of [...this.#listeners]) listener();
  }

  /** The newest sequence number; 0 before the first event. */
  last(): number {
    return this.#last;
  }

  /** The oldest retained sequence number; `last() + 1` if the journal is empty. */
  oldest(): number {
    return this.#last - this.#events.length + 1;
  }

  at(sequence: number): NodeEvent | null {
    return this.#events[sequence - this.oldest()] ?? null;
  }

  /** Returns a function that unsubscribes. */
  onEvent(listener: () => void): () => void {
    this.#listeners.add(listener);
    return () => this.#listeners.delete(listener);
  }
}

const NO_ACTIVITY = {
  requests: 0,
  failed: 0,
  appended: 0,
  committed: 0,
  /** Unix milliseconds of the last request. */
  lastAtMs: null as number | null,
};

/** Cumulative counts of a node's Raft traffic. */
interface RaftTraffic {
  readonly heartbeatsSent: number;
  readonly electionsStarted: number;
}

/** Counts client requests over HTTP and SQL, since the node's start or the last reset. */
export class ActivityRecorder {
  #counts = { ...NO_ACTIVITY };
  #atReset: RaftTraffic = { heartbeatsSent: 0, electionsStarted: 0 };

  constructor(private readonly traffic: () => RaftTraffic) {}

  /** A request has ended. */
  ended(isGood: boolean): void {
    this.#counts.requests += 1;
    if (!isGood) this.#counts.failed += 1;
    this.#counts.lastAtMs = Date.now();
  }

  /** An entry of the log is proposed. */
  appending(): void {
    this.#counts.appended += 1;
  }

  committed(): void {
    this.#counts.committed += 1;
  }

  counts(): typeof NO_ACTIVITY & { heartbeats: number; elections: number } {
    const { heartbeatsSent, electionsStarted } = this.traffic();
    return {
      ...this.#counts,
      heartbeats: heartbeatsSent - this.#atReset.heartbeatsSent,
      elections: electionsStarted - this.#atReset.electionsStarted,
    };
  }

  reset(): void {
    this.#counts = { ...NO_ACTIVITY };
    this.#atReset = { ...this.traffic() };
  }
}
