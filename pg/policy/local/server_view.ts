/**
 * The observed states of the local PostgreSQL server and of its data directory. The agent derives them from a query if
 * the server responds, and otherwise from its files and processes (R37).
 *
 * The fallback matters because a lock in the replayed WAL can block every login until the server is promoted.
 *
 * @module
 */
import type { Lsn } from "../../../base/mod.ts";
import type { EpochEndReason, MemberId, Timeline } from "../../cluster/mod.ts";
import type { StandbyView } from "../report/replication.ts";

/** The content of the data directory. */
export type DataView =
  | { readonly kind: "empty" }
  | {
    readonly kind: "present";
    readonly systemId: string;
    /** The highest timeline in the data directory. */
    readonly timeline: Timeline;
    /** The LSN of the shutdown checkpoint; null after an unclean stop, or while PostgreSQL runs. */
    readonly shutdownLsn: Lsn | null;
    /** Set if pgraft left it as a standby, and its control file shows that it has since run as a primary. */
    readonly hasLeftRecovery?: true;
  }
  /** Incomplete, or not usable by this PostgreSQL version. */
  | {
    readonly kind: "unusable";
    readonly why: string;
    /** Set if no clone may replace it: it is foreign, or its WAL disk is not mounted. */
    readonly barsClone?: true;
    /** Set if pg_rewind began to change the files and did not finish. Such data can never start. */
    readonly isHalfRewound?: true;
  };

/** Where the complete records in `pg_wal` end, as read from the files (R37). */
export interface WalEnd {
  readonly lsn: Lsn;
  readonly timeline: Timeline;
  /** Whether recovery needs WAL beyond this before the data is consistent. */
  readonly isShort: boolean;
}

/** The last observed state of the local PostgreSQL. */
export type ServerView =
  /** No PostgreSQL process is left. `end` is absent until the WAL files have been read. */
  | { readonly kind: "stopped"; readonly end?: WalEnd }
  /** Processes are left without a postmaster (R23). */
  | { readonly kind: "leftovers" }
  /** The server admits no sessions: it is not consistent yet, is still replaying local WAL, or is shutting down. */
  | {
    readonly kind: "starting";
    readonly end?: WalEnd;
    /** Roughly how far recovery has come; absent before it replays. */
    readonly replayLsn?: Lsn;
    /** Whether a walreceiver runs. */
    readonly receiver?: boolean;
  }
  /** The server is unresponsive and needs a restart. A primary that is merely slow is `failing` instead. */
  | { readonly kind: "hung"; readonly detail: string }
  | StandbyServer
  | PrimaryServer;

/** A consistent server in recovery. It need not admit sessions (R37). */
export interface StandbyServer extends ReplayState, StreamState {
  readonly kind: "standby";
  /** The current timeline, regardless of the history files. */
  readonly timeline: Timeline;
  /** The number of sessions other than the agent's. */
  readonly sessions: number;
  /** Why queries fail; null if they work. If set, the other fields come from its files and processes (R37). */
  readonly unanswered: string | null;
}

/** How much WAL a standby has, and how far it has replayed it. */
interface ReplayState {
  /**
   * The flushed LSN. It is never below the replayed one, although PostgreSQL's own value can be after a restart (T12).
   */
  readonly endLsn: Lsn;
  /**
   * Whether `endLsn` was read from the files, and is the end of the last complete record. It is not while the standby
   * streams, nor while the files are being read (R13).
   */
  readonly isEndKnown: boolean;
  readonly replayLsn: Lsn;
  /** Whether replay has reached `endLsn`. */
  readonly replayDone: boolean;
  /** Whether replay waits for sessions that conflict with it. */
  readonly isReplayBlocked: boolean;
  /** Set while replay is paused: the settings that are below the primary's, or empty for a manual pause. */
  readonly pausedFor?: readonly string[];
  /** Set if received bytes follow the last valid record. PostgreSQL never requests those bytes again. */
  readonly hasInvalidWal?: true;
  /** Set if it has the history file of its epoch's timeline, and is still on an earlier one without a stream. */
  readonly ignoresHistory?: true;
}

/** A standby's connection to its upstream. */
interface StreamState {
  /**
   * Whether a walreceiver runs, or may start at any moment because `primary_conninfo` is in effect. In both cases the
   * standby may still confirm commits. Changed files do not count until PostgreSQL has reloaded them.
   */
  readonly receiver: boolean;
  readonly streaming: boolean;
  /** The time since the last message from the upstream. */
  readonly silentMs: number;
  /** Whether the upstream's port refused the last connection attempt. */
  readonly refused: boolean;
  /** How long its present stream has been silent, although the upstream has more WAL. */
  readonly blockedMs: number;
  /**
   * How long it has waited for WAL with nothing left to replay. It stays 0 until an attempt to connect has brought no
   * WAL either, because the leader may replace the primary on this evidence (R40).
   */
  readonly unreachedMs: number;
}

/** A server that has been promoted. */
export interface PrimaryServer {
  readonly kind: "primary";
  readonly flushLsn: Lsn;
  readonly timeline: Timeline;
  /** The number of sessions other than the agent's. */
  readonly sessions: number;
  readonly standbys: readonly StandbyView[];
  /** How long each other member has not been streaming. */
  readonly absent: readonly { readonly id: MemberId; readonly ms: number }[];
  /** The number of sessions whose commit waits for synchronous standbys. */
  readonly syncWaiters: number;
  /** The end of the newest record that a quorum of synchronous standbys is known to have flushed; 0 for none. */
  readonly confirmedLsn: Lsn;
  /**
   * The end of the newest write probe (the agent's periodic test commit) that is replicated as far as a client's commit
   * must be; 0 for none. Unlike `confirmedLsn`, it also advances without synchronous standbys.
   */
  readonly probeLsn: Lsn;
  /** Why queries fail; null if they work. If set, the other fields keep their last values (R37). */
  readonly unanswered: string | null;
  /** Set while PostgreSQL assigns no transaction IDs, because of wraparound. */
  readonly lacksIds?: true;
  /** Whether its write probe gets no answer, although the deadline may not have passed. */
  readonly isStalled?: boolean;
  /** Why the primary cannot serve; null if its write probe commits (R9). */
  readonly failing: { readonly reason: EpochEndReason; readonly detail: string } | null;
}

/** Whether PostgreSQL runs as a standby or as a primary. */
export function isServerUp(server: ServerView | undefined): server is StandbyServer | PrimaryServer {
  return server?.kind === "standby" || server?.kind === "primary";
}
