/** A node's activity since its start or the last reset. */
export interface ActivityCounts {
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
 * import { createActivityRecorder } from "./activity.ts";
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
