/** How many events a node remembers. */
export const MAX_EVENTS = 1024;

/** The machine-readable type of an event. */
type EventKind =
  | "stage"
  | "leader"
  | "raft_role"
  | "members"
  | "disk"
  | "snapshot"
  | "phase"
  | "failover"
  | "primary"
  | "paused"
  | "mode"
  | "data_member"
  | "tags"
  | "maintenance"
  | "order"
  | "config"
  | "settings"
  | "postgres"
  | "log_level"
  | "metrics_reset";

/** All kinds, in the order in which they are described. */
export const EVENT_KINDS: readonly EventKind[] = [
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
  "order",
  "config",
  "settings",
  "postgres",
  "log_level",
  "metrics_reset",
];

/** An event without its sequence number and time. */
export interface EventDraft {
  readonly kind: EventKind;
  /** A sentence for people, without its final period. */
  readonly text: string;
  /** Machine-readable details. */
  readonly fields: Readonly<Record<string, unknown>>;
}

/** A recorded event. */
export interface NodeEvent extends EventDraft {
  /** Counts from 1 since the node's start. */
  readonly sequence: number;
  /** Milliseconds since 1970 by this node's clock. */
  readonly atMs: number;
}

/** The last events of a node. */
export interface EventJournal {
  /** A random id that distinguishes the journals of two starts of a node. */
  readonly boot: string;
  /** Adds an event. */
  record(event: EventDraft): void;
  /** The newest sequence number; 0 before the first event. */
  last(): number;
  /** The oldest retained sequence number; `last() + 1` if the journal is empty. */
  oldest(): number;
  /** The event with a sequence number; null if it is not retained. */
  at(sequence: number): NodeEvent | null;
  /** Calls `listener` for each new event. Returns a function that unsubscribes. */
  onEvent(listener: () => void): () => void;
}

/**
 * Makes an empty journal.
 *
 * @param wallMs Unix time in milliseconds, used only for the events' timestamps.
 */
export function createEventJournal(wallMs: () => number): EventJournal {
  const events: NodeEvent[] = [];
  const listeners = new Set<() => void>();
  let last = 0;
  const oldest = (): number => last - events.length + 1;
  return {
    boot: crypto.getRandomValues(new Uint8Array(4)).toHex(),
    record: (event) => {
      last += 1;
      events.push({ ...event, sequence: last, atMs: wallMs() });
      if (events.length > MAX_EVENTS) events.shift();
      for (const listener of [...listeners]) listener();
    },
    last: () => last,
    oldest,
    at: (sequence) => events[sequence - oldest()] ?? null,
    onEvent: (listener) => {
      listeners.add(listener);
      return () => void listeners.delete(listener);
    },
  };
}

/** A node's activity since its start or the last reset. */
interface ActivityCounts {
  readonly requests: number;
  readonly failed: number;
  readonly appended: number;
  readonly committed: number;
  readonly heartbeats: number;
  readonly elections: number;
  /** Milliseconds since 1970 of the last request; null before the first. */
  readonly lastAtMs: number | null;
}

/** Cumulative counts of a node's Raft traffic. */
export interface RaftTrafficCounts {
  readonly messagesReceived: number;
  readonly heartbeatsSent: number;
  readonly electionsStarted: number;
}

/** Counts client requests over HTTP and SQL. */
export interface ActivityRecorder {
  /** A request has ended. */
  ended(isGood: boolean): void;
  /** An entry of the log is proposed. */
  appending(): void;
  /** An entry of the log is committed. */
  committed(): void;
  counts(): ActivityCounts;
  /** Resets the counts to 0. */
  reset(): void;
}

/**
 * Creates a recorder with all counts at 0.
 *
 * @param traffic Returns the Raft traffic. The totals at the last reset are subtracted.
 *
 * @example Usage
 * ```ts
 * import { createActivityRecorder } from "./event_journal.ts";
 *
 * const traffic = { messagesReceived: 1, heartbeatsSent: 2, electionsStarted: 3 };
 * const activity = createActivityRecorder(() => traffic);
 * activity.ended(false);
 * activity.reset();
 * if (activity.counts().heartbeats !== 0) throw new Error("They are counted from the reset on");
 * ```
 */
export function createActivityRecorder(
  traffic: () => RaftTrafficCounts,
): ActivityRecorder {
  const zero = {
    requests: 0,
    failed: 0,
    appended: 0,
    committed: 0,
    lastAtMs: null as number | null,
  };
  let now = { ...zero };
  let before = { heartbeatsSent: 0, electionsStarted: 0 };
  return {
    ended: (isGood) => {
      now.requests += 1;
      if (!isGood) now.failed += 1;
      now.lastAtMs = Date.now();
    },
    appending: () => {
      now.appended += 1;
    },
    committed: () => {
      now.committed += 1;
    },
    counts: () => {
      const { heartbeatsSent, electionsStarted } = traffic();
      return {
        ...now,
        heartbeats: heartbeatsSent - before.heartbeatsSent,
        elections: electionsStarted - before.electionsStarted,
      };
    },
    reset: () => {
      now = { ...zero };
      before = { ...traffic() };
    },
  };
}
