/**
 * The timeouts of a failover and of a switchover. They decide how soon the cluster acts. Whether a failover may happen
 * at all is decided by the coverage of the sync rules (R2).
 *
 * @module
 */
import { newestConfig } from "./apply/config.ts";
import type { ClusterState } from "./state.ts";

export const DEFAULT_FAILOVER_TIMEOUT_MS = 10_000;

/** A login or commit is assumed to queue for the CPU once per this much wait, so its delay grows quadratically. */
const WAIT_STEP_MS = 10;
const MAX_STARVED_MS = 80_000;
/** The lower bound of the stream timeout. An idle standby sends its status once a second. */
const MIN_STREAM_TIMEOUT_MS = 2000;

/** The cluster's `failover_timeout`. A node that does not know the configuration yet uses the default. */
export function failoverTimeoutMs(state: ClusterState): number {
  return newestConfig(state)?.cluster.failoverTimeoutMs ?? DEFAULT_FAILOVER_TIMEOUT_MS;
}

/**
 * How long a WAL stream may be blocked before it is reconnected. TCP's retransmission backoff can double the length of
 * a network outage, so this must happen well before `failover_timeout` (R40).
 */
export function streamTimeoutMs(failoverMs: number): number {
  return Math.max(MIN_STREAM_TIMEOUT_MS, Math.round(failoverMs / 2));
}

/** Each field is the time for which the described condition may last. */
export type FailoverDeadlines = Readonly<ReturnType<typeof failoverDeadlines>>;

/**
 * Derives all failover timeouts from two settings. Decisions that terminate sessions or lower durability depend on
 * `failover_timeout`. `election_timeout` governs only cheap, reversible ones, and is a lower bound where a Raft
 * election must fit in.
 */
// deno-lint-ignore explicit-function-return-type explicit-module-boundary-types -- The table is its own type.
export function failoverDeadlines(electionMs: number, failoverMs: number) {
  return {
    /** A report, or a standby's progress, no longer counts as current for status and for routing new readers. */
    staleMs: Math.min(electionMs, failoverMs),
    /** A primary that has failed continuously is replaced, or continues without its standby (R6, R7, R9, R40). */
    failoverMs,
    /**
     * A primary with neither a leader nor confirmed commits rejects clients. An election must fit in after an outage
     * (R28).
     */
    fenceMs: Math.max(failoverMs, electionMs) + 2 * electionMs,
    /** PostgreSQL runs without its agent, which may be restarting (R7, R8). */
    agentGraceMs: Math.max(3000, 3 * electionMs, failoverMs),
    /** A standby that accepts no connection gets no new readers (R9). */
    standbyPingMs: Math.min(5000, failoverMs),
    /** A standby of an open primary does not answer. Its crash recovery would cost more than waiting (R9). */
    standbyStallMs: 2 * failoverMs,
    /** A winner in another site lacks standbys, and the former site takes over again (R47). */
    siteSwitchMs: Math.max(10_000, failoverMs),
    /** One try to promote. */
    promotionMs: Math.max(10_000, failoverMs),
    /** A winner makes no progress in replay or startup, as on a hung disk, and another is chosen. */
    takeoverNoProgressMs: Math.max(15_000, failoverMs),
    /** The barrier times out although enough standbys stream. */
    slowBarrierMs: Math.max(60_000, failoverMs),
    /** A member whose agent is up has not sealed, and the old primary wins without it (R38). */
    evidenceMs: Math.max(60_000, failoverMs),
    /** A primary restarts in its place, and a standby takes over instead. */
    restartMs: Math.max(60_000, failoverMs),
    /** One read of WAL from another member or the archive (R16, R41). */
    walFetchMs: Math.max(60_000, failoverMs),
    /** A stopped member delays its start, whose I/O would slow down the seals and the takeover on a shared disk. */
    startDelayMs: 300,
    /** The same after the grant, if the others can confirm the barrier. A busy database takes longer to promote. */
    rejoinDelayMs: 1000,
    /** A winner has reported that it can't open, has not been replaced, and admits a repair (R22). */
    repairMs: 1000,
    /** A standby has reached its new primary and does not stream, and is restarted. */
    stuckMs: 3000,
    /** A data directory that the newest sync rule omits waits for older rules to be retired, and is then cloned. */
    retireMs: 5000,
    /** A rewound data directory makes no progress towards consistency, and is cloned. */
    rewoundNoProgressMs: 60_000,
  };
}

/** A switchover's waits, in their order (R32). They detect no failure, so they depend on no setting. */
export const SWITCHOVER = {
  /** The primary's checkpoint, as a query. */
  checkpointMs: 120_000,
  /** The leader waits for that checkpoint, and then as long for the target. */
  cancelMs: 45_000,
  /** Under heavy writing the target may never come close to the primary. Afterwards it only has to stream. */
  catchUpMs: 3000,
  /** The target copies the failover slots. PostgreSQL's worker pauses for ten seconds after an error. */
  slotsMs: 20_000,
  /** Standbys keep streaming while the primary shuts down. The stream ends automatically after the last checkpoint. */
  shutdownMs: 5000,
  /** The target and the old primary seal. */
  sealMs: 2000,
  /** A slow standby seals or catches up. Then the old primary wins again, which takes a restart. */
  successorMs: 8000,
  /** A node that stops waits for the preparation of its own switchover. Afterwards no router holds sessions. */
  prepareAtStopMs: 40_000,
  /** Without synchronous standbys it then waits for the grant, which needs this node's seal (R30). */
  sealAtStopMs: 60_000,
  /** It waits for its announcement, and then for the new primary. */
  openAtStopMs: 1500,
} as const;

/**
 * The time that a server gets beyond its deadline if its postmaster waits for the CPU. The load would follow a
 * failover, and starve the next primary too (R39).
 */
export function starvedMs(cpuWaitMs = 0): number {
  return Math.min(cpuWaitMs * cpuWaitMs / WAIT_STEP_MS, MAX_STARVED_MS);
}
