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
