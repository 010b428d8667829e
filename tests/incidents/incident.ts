import { DEFAULT_FAILOVER_TIMEOUT_MS, SWITCHOVER } from "../../pg/cluster/mod.ts";

/** A writer may have just begun to connect to a host that does not respond. */
const CLIENT_TIMEOUT_MS = 3000;
/** An election begins after one to two election timeouts, and routers admit no new session meanwhile. */
const ELECTION_MS = 2000;
/** The allowance for sealing, promotion and the first synchronous commit, on a machine that runs six nodes. */
const PROMOTION_MS = 3000;
/** A disk or system error is noticed by a check that runs this often. */
const CHECK_INTERVAL_MS = 2000;
const RECONNECT_MS = ELECTION_MS + CLIENT_TIMEOUT_MS;
const TAKEOVER_MS = RECONNECT_MS + PROMOTION_MS;

/**
 * The failure model: how long writes may stop with the default settings, by what has to happen before they resume.
 * The bounds follow from the timeouts, and are never adjusted to a measured result.
 */
export const DOWNTIME = {
  /** The primary keeps committing. At most, a writer has to reconnect. */
  none: RECONNECT_MS,
  /** A switchover, or a failover after a crash that is detected immediately. */
  takeover: TAKEOVER_MS,
  /** A failover after a fault that has to last for `failover_timeout`. */
  timeout: CHECK_INTERVAL_MS + DEFAULT_FAILOVER_TIMEOUT_MS + TAKEOVER_MS,
  /** Added if the old primary's shutdown hangs, and becomes an immediate one. */
  blockedShutdown: SWITCHOVER.shutdownMs,
  /** Added if a host must boot, or PostgreSQL must start and recover, before any node can take over. */
  restart: 10_000,
  /** A major upgrade: a fifth of the default `--max-pause` for a database of a few megabytes, and a takeover. */
  upgrade: 60_000 + TAKEOVER_MS,
} as const;

/** The revision of Patroni that sources cite. */
export const PATRONI = "https://github.com/patroni/patroni/blob/de6b22c800a4e5edb351482f0bf64415271003f6";

/** The longest time that a replay leaves a fault in place, before it acts as the operator. */
export const OPERATOR_DELAY_MS = 30_000;

/** The bound for a fault that ends by itself. TCP's retransmission backoff can double its duration. */
export function stallOf(faultMs: number): number {
  return 2 * faultMs + RECONNECT_MS;
}

/** What an incident costs the users, apart from downtime. */
export interface Impact {
  /** Unplanned changes of primary, including those that select the same node again. */
  readonly failovers: number;
  /** Clones of a data directory that were started. An attempt whose connection is refused does not count. */
  readonly clones: number;
  /**
   * The idle sessions that were lost. There is one through each node's router. With `standby`, the one through the
   * node that was the primary at the start is intact.
   */
  readonly sessions: "none" | "standby" | "all";
}

/** An entry of the catalog. It is committed before the incident is first run, and is not changed to fit a result. */
export interface Incident {
  /** As in `disks/wal-disk-full`. */
  readonly id: string;
  readonly summary: string;
  readonly source: readonly [label: string, url: string];
  /** The expected outcome. The replay checks it. */
  readonly expected: string;
  /** The greatest impact that is acceptable. What is not named must not happen. */
  readonly allowed: Partial<Impact>;
  /** The longest acceptable time without an acknowledged write, in terms of {@linkcode DOWNTIME}. */
  readonly maxDowntimeMs: number;
  /** Set if the incident is expected to be handled by an operator, and not survived. */
  readonly needsOperator?: true;
  /**
   * Absent for the original catalog. The first results of those chosen after a code freeze estimate how pgraft does in
   * incidents for which it was not fixed. One that was added after it had revealed a defect says nothing about that.
   */
  readonly added?: "first_freeze" | "second_freeze" | "known_defect";
}
