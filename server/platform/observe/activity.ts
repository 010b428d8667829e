/**
 * The resettable activity counters that the SQL monitoring functions report. Prometheus has its own, in metrics.ts.
 *
 * @module
 */

interface ActivityCounts {
  requests: number;
  failed: number;
  /** The log entries that were proposed, whether or not they were committed. */
  appended: number;
  committed: number;
  /** Unix milliseconds of the last request; null before the first. */
  lastAtMs: number | null;
}

const NO_ACTIVITY: Readonly<ActivityCounts> = { requests: 0, failed: 0, appended: 0, committed: 0, lastAtMs: null };

/** Cumulative counts of a node's Raft traffic. */
interface RaftTraffic {
  readonly heartbeatsSent: number;
  readonly electionsStarted: number;
}

/** Counts client requests over HTTP and SQL, since the node's start or the last reset. */
export class ActivityRecorder {
  #counts = { ...NO_ACTIVITY };
  /** Raft's counters only grow, so a reset records their values as a baseline. */
  #baseline: RaftTraffic = { heartbeatsSent: 0, electionsStarted: 0 };

  constructor(private readonly traffic: () => RaftTraffic) {}

  /** Counts a completed request. */
  countRequest({ succeeded }: { readonly succeeded: boolean }): void {
    this.#counts.requests += 1;
    if (!succeeded) this.#counts.failed += 1;
    this.#counts.lastAtMs = Date.now();
  }

  /** Counts an entry that was proposed to the replicated log. */
  countProposal(): void {
    this.#counts.appended += 1;
  }

  /** Counts a proposed entry that was committed. */
  countCommit(): void {
    this.#counts.committed += 1;
  }

  /** Returns a copy of the counts, with the heartbeats sent and the elections started in the same period. */
  counts(): ActivityCounts & { heartbeats: number; elections: number } {
    const { heartbeatsSent, electionsStarted } = this.traffic();
    return {
      ...this.#counts,
      heartbeats: heartbeatsSent - this.#baseline.heartbeatsSent,
      elections: electionsStarted - this.#baseline.electionsStarted,
    };
  }

  reset(): void {
    this.#counts = { ...NO_ACTIVITY };
    this.#baseline = { ...this.traffic() };
  }
}
