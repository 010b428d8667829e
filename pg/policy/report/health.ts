/**
 * The parts of an agent's report that carry the results of its checks: of the server, of client logins and of the
 * network. The checks are independent, so any combination of their fields may occur.
 *
 * @module
 */
import type { Epoch, EpochEndDetail, EpochEndReason, MemberId } from "../../cluster/mod.ts";
import type { NodeCondition } from "./node_condition.ts";

/** Why a primary cannot continue its epoch. */
export interface PrimaryFailure {
  readonly reason: EpochEndReason;
  readonly detail: EpochEndDetail;
  /**
   * For `open_failed`: the error code. If successive new primaries report the same one, the fault is in the replicated
   * data, and another failover would not help.
   */
  readonly cause?: string;
}

/** The node's failures, and the results of its checks. */
export interface HealthReport {
  /** Set if the member has failed as a primary. */
  readonly failure?: PrimaryFailure & { readonly epoch: Epoch };
  /** Why the node is not serving; null if it is healthy. */
  readonly trouble: NodeCondition | null;
  /** Set while PostgreSQL runs and does not answer. */
  readonly isUnanswered?: true;
  /** Whether the node has a local system error; absent until its PostgreSQL has been checked. */
  readonly hasSystemError?: boolean;
  /** How long that error has lasted. */
  readonly systemErrorMs?: number;
  /** Whether a database cannot be opened on this node. It affects status, but not failover. */
  readonly hasFailedDatabase?: boolean;
  /** The agent's or the postmaster's longest recent wait for the CPU; absent for none. */
  readonly cpuWaitMs?: number;
  /** Set while this node has enough free disk space to replace a primary whose disk is full. */
  readonly hasRoom?: boolean;
  /**
   * A primary's first few subscriptions that could lose rows in a failover; absent for none. Their own
   * `synchronous_commit` lets them confirm rows to the publisher that no standby has yet.
   */
  readonly unsafeSubscriptions?: readonly { readonly name: string; readonly database: string }[];
}

/** Whether clients can log in. */
export interface LoginReport {
  /** Set while a standby is closed to clients, which it may be although it streams. */
  readonly isClosed?: true;
  /** Why clients cannot log in although the server is open; absent if they can. */
  readonly loginsRefused?: string;
  /** Set while the login checks keep timing out, for example on a locked catalog. */
  readonly areLoginsUnknown?: true;
  /**
   * Why the primary refuses new sessions of its agent, and how to fix that. The standbys have the same catalog, so a
   * failover would run into the same error.
   */
  readonly agentRefused?: string;
  /** Set while all connection slots for clients are taken. Open sessions continue, so the node stays ready. */
  readonly isFull?: boolean;
  /** The version of the configuration whose pg_hba rules are in effect; 0 for the node's own file. */
  readonly hbaVersion?: number;
  /** The version whose pg_hba rules this member's PostgreSQL refuses. */
  readonly hbaRefusedVersion?: number;
}

/** Which other nodes this one can reach. */
export interface NetworkReport {
  /** The streaming standbys to whose PostgreSQL this member cannot connect, unless the fault is its own. */
  readonly unreachable?: readonly MemberId[];
  /** The epoch to whose primary this member cannot open a new connection. No decision depends on it (R51). */
  readonly unreachablePrimary?: Epoch;
  /** The members of the Raft group that this one is not in contact with; absent for none. */
  readonly unreachedNodes?: readonly MemberId[];
  /** The time since the last connection to each node's PostgreSQL. Omits nodes whose last attempt failed. */
  readonly connectedMs?: Readonly<Record<MemberId, number>>;
}
