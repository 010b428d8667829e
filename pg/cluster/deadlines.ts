/**
 * The timeouts of a failover and of a switchover. They decide how soon the cluster acts. Whether a failover may happen
 * at all depends on no timeout, only on whether the remaining nodes have every acknowledged commit (R2).
 *
 * @module
 */
import { type ClusterState, newestConfig } from "./state.ts";

export const DEFAULT_FAILOVER_TIMEOUT_MS = 10_000;

/** For each this many milliseconds of CPU wait, a login or commit is assumed to queue for the CPU once more. */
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

/** The timeouts of failure detection and recovery. */
export interface FailoverDeadlines {
  /** The age at which a report, or a standby's progress, no longer counts as current. */
  readonly staleMs: number;
  /** How long a primary may fail before it is replaced, or a standby before it is dropped (R6, R7, R9, R40). */
  readonly failoverMs: number;
  /** How long a primary may have neither a leader nor confirmed commits before it rejects clients (R28). */
  readonly fenceMs: number;
  /** How long PostgreSQL may run without its agent, which may be restarting (R7, R8). */
  readonly agentGraceMs: number;
  /** How long a standby may accept no connection before it gets no new readers (R9). */
  readonly standbyPingMs: number;
  /** How long a standby may hang while the primary is open. Crash recovery would cost more than waiting (R9). */
  readonly standbyStallMs: number;
  /** How long a winner in another site may lack standbys before the former site takes over again (R47). */
  readonly siteSwitchMs: number;
  /** The timeout of one attempt to promote. */
  readonly promotionMs: number;
  /** How long a winner's replay or startup may stall, as on a hung disk, before another is chosen. */
  readonly takeoverNoProgressMs: number;
  /** How long the barrier may keep timing out although enough standbys stream. */
  readonly slowBarrierMs: number;
  /** How long the old primary's win is delayed for a reachable member's seal, which could reveal lost WAL (R38). */
  readonly evidenceMs: number;
  /** How long a primary's restart may take before a standby takes over instead. */
  readonly restartMs: number;
  /** The timeout of one read of WAL from another member or the archive (R16, R41). */
  readonly walFetchMs: number;
  /** How long a stopped member delays its start in an attempt, and after the opening. It may share a disk or CPU. */
  readonly startDelayMs: number;
  /** How long a stopped member delays its start after the grant, if the others can confirm the barrier. */
  readonly rejoinDelayMs: number;
  /** How long a winner reports that it cannot open before it lets an operator log in for a repair (R22). */
  readonly repairMs: number;
  /** How long a standby that reaches its new primary may fail to stream before it is restarted. */
  readonly stuckMs: number;
  /** How long a clone waits for older sync rules to be retired, once the newest omits the data directory. */
  readonly retireMs: number;
  /** How long a rewound data directory may make no progress towards consistency before it is cloned. */
  readonly rewoundNoProgressMs: number;
}

/**
 * Derives all failover timeouts from two settings. Decisions that terminate sessions or lower durability depend on
 * `failover_timeout`. `election_timeout` governs only cheap, reversible ones, and is a lower bound where a Raft
 * election must fit in.
 */
export function failoverDeadlines(electionMs: number, failoverMs: number): FailoverDeadlines {
  return {
    staleMs: Math.min(electionMs, failoverMs),
    failoverMs,
    // An election must fit in after an outage.
    fenceMs: Math.max(failoverMs, electionMs) + 2 * electionMs,
    agentGraceMs: Math.max(3000, 3 * electionMs, failoverMs),
    standbyPingMs: Math.min(5000, failoverMs),
    standbyStallMs: 2 * failoverMs,
    siteSwitchMs: Math.max(10_000, failoverMs),
    promotionMs: Math.max(10_000, failoverMs),
    takeoverNoProgressMs: Math.max(15_000, failoverMs),
    slowBarrierMs: Math.max(60_000, failoverMs),
    evidenceMs: Math.max(60_000, failoverMs),
    restartMs: Math.max(60_000, failoverMs),
    walFetchMs: Math.max(60_000, failoverMs),
    startDelayMs: 300,
    rejoinDelayMs: 1000,
    repairMs: 1000,
    stuckMs: 3000,
    retireMs: 5000,
    rewoundNoProgressMs: 60_000,
  };
}

/** A switchover's waits, in their order (R32). They detect no failure, so they depend on no setting. */
export const SWITCHOVER = {
  /** How long a request waits for a standby that is reconnecting, as after a change of timeline. */
  reconnectMs: 5000,
  /** The query timeout of the primary's preparatory checkpoint. */
  checkpointMs: 120_000,
  /** How long the leader waits for the checkpoint, and again for the target, before it cancels the switchover. */
  cancelMs: 45_000,
  /** How long the target gets to catch up. Under heavy writes it may never, so afterwards streaming is enough. */
  catchUpMs: 3000,
  /** How long the target gets to sync failover slots. PostgreSQL's worker pauses for ten seconds after an error. */
  slotsMs: 20_000,
  /** How long standbys keep streaming while the primary shuts down, to receive its shutdown checkpoint. */
  shutdownMs: 5000,
  /** How long the leader waits for the target and the old primary to seal. */
  sealMs: 2000,
  /** How long a slow standby gets to seal or catch up, before the old primary is restarted as the winner. */
  successorMs: 8000,
  /** How long a primary whose node is stopping waits for its switchover to be prepared. */
  prepareAtStopMs: 40_000,
  /** How long it then waits for the grant if it has no synchronous standby, as its own seal is required (R30). */
  sealAtStopMs: 60_000,
  /** How long a stopping node waits for the new primary to open, or for its notice of absence to be committed. */
  openAtStopMs: 1500,
} as const;

/**
 * Returns how much to extend a deadline for a server whose postmaster waits for the CPU. A failover would not help,
 * because the load would starve the next primary too (R39).
 *
 * The extension grows quadratically, up to a limit: a wait of 100 ms gives 1 s, and one of 500 ms gives 25 s.
 */
export function starvedMs(cpuWaitMs = 0): number {
  return Math.min(cpuWaitMs * cpuWaitMs / WAIT_STEP_MS, MAX_STARVED_MS);
}
