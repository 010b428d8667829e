/**
 * Renews the lease under which a router's loops route new sessions to the primary.
 *
 * A renewal is a linearizable read, which applies everything that was committed before it began. The lease ends one
 * election timeout after that start, so the router misses a change of primary for one election timeout at most.
 *
 * @module
 */
import { messageOf } from "../../base/mod.ts";
import { logger } from "../platform/observe/logger.ts";
import type { ThreadPool } from "./thread_pool.ts";

/** Lease renewals per election timeout, while sessions need the lease. */
const CONFIRMATIONS_PER_TIMEOUT = 3;

const LOG = logger("router");

interface LeaseOptions {
  readonly electionTimeoutMs: number;
  /** The current threads; null while they restart. */
  pool(): ThreadPool | null;
  /** Resolves once the routes reflect everything that was committed before the call. */
  confirmRoutes(): Promise<void>;
  sendRoutes(): void;
}

/** Renews the lease on demand, so that an idle router causes no reads. */
export class LeaseKeeper {
  #dueMs = -Infinity;
  #isRequested = false;
  #renewal: Promise<void> | null = null;

  constructor(private readonly options: LeaseOptions) {}

  get isDue(): boolean {
    const pool = this.options.pool();
    return pool !== null && pool.nowMs() >= this.#dueMs;
  }

  /** Whether a loop still waits for a renewal. A loop asks only once, so the caller must retry after a failure. */
  get isRequested(): boolean {
    return this.#isRequested;
  }

  /** Renews the lease at a loop's request. */
  request(): Promise<void> {
    this.#isRequested = true;
    return this.renew();
  }

  /** Tries to renew the lease. Concurrent callers share one attempt. */
  renew(): Promise<void> {
    this.#renewal ??= this.#confirmAndSend().finally(() => {
      this.#renewal = null;
    });
    return this.#renewal;
  }

  async #confirmAndSend(): Promise<void> {
    const { options } = this;
    const pool = options.pool();
    if (!pool) return;
    const startedMs = pool.nowMs();
    try {
      await options.confirmRoutes();
    } catch (error) {
      // Whatever the cause, the safe outcome is the same: the old lease expires.
      return LOG.debug("The router could not renew its lease", { reason: messageOf(error) });
    }

    this.#isRequested = false;
    this.#dueMs = startedMs + options.electionTimeoutMs / CONFIRMATIONS_PER_TIMEOUT;
    // The loops must have the confirmed routes before the lease that vouches for them.
    options.sendRoutes();
    pool.send({ kind: "lease", untilMs: startedMs + options.electionTimeoutMs, renewMs: this.#dueMs });
  }
}
