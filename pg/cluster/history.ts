/**
 * The history of primary changes, and the reasons that it records.
 *
 * Reasons are stored as codes and member IDs, and are turned into messages only for display. A `text` field holds the
 * message of an error.
 *
 * @module
 */
import type { Lsn } from "../../base/mod.ts";
import type { ArchiveFinding, SealedAt, SyncRule } from "./epoch.ts";
import type { Epoch, MemberId, MemberPosition, Position, Timeline } from "./identifiers.ts";
import type { UpgradeFailure } from "./upgrade_state.ts";

/** How many history records are kept. */
export const MAX_HISTORY = 100;

/** One change of primary. Times are Unix milliseconds, by the clock of the node that proposed the step. */
export interface HistoryRecord {
  readonly epoch: Epoch;
  readonly kind: "bootstrap" | "failover" | "switchover" | "forced" | "restart";
  readonly reason: EpochEndReason;
  readonly detail: EpochEndDetail;
  /** For `open_failed`: a value that is equal for two winners that failed in the same way. */
  readonly cause?: string;
  /** The old primary; 0 for none. */
  readonly from: MemberId;
  /** The new primary; 0 until the epoch is granted. */
  readonly to: MemberId;
  /** The new primary's timeline, and where its own WAL begins. Both are 0 until the epoch is granted. */
  readonly timeline: Timeline;
  readonly startLsn: Lsn;
  /** The positions from which the winner was chosen. */
  readonly sealed: readonly SealedAt[];
  /** Null until the epoch is granted. */
  readonly why: WinnerReason | null;
  /** The quorums whose commits a forced failover may have lost. For the WAL that was discarded, see `givenUp`. */
  readonly gaveUp: readonly SyncRule[];
  /** Null if no acknowledged commit was lost. */
  readonly possibleLoss: PossibleLoss | null;
  readonly damage: readonly Damage[];
  /** When writes stopped. The times that follow are null until their step has happened. */
  readonly lostAtMs: number;
  readonly detectedAtMs: number;
  readonly grantedAtMs: number | null;
  readonly promotedAtMs: number | null;
  readonly barrierAtMs: number | null;
  readonly openedAtMs: number | null;
  /** How long no write was acknowledged, as the probes saw it; null while unknown. */
  readonly gapMs: number | null;
  /** The WAL past the fork point that members discarded when they rejoined. */
  readonly givenUp: readonly DiscardedWal[];
}

/** Why an epoch ends. */
export type EpochEndReason =
  /** The agent reports that PostgreSQL has exited, or that its data directory is lost. */
  | "postmaster_exited"
  | "postmaster_hung"
  /** An I/O error, a read-only file system, a failed fork, or logins that fail with SQLSTATE class 58. */
  | "system_error"
  | "disk_full"
  /** The primary's node is known to be down, because it refuses connections. */
  | "node_down"
  /** The primary's node has been unreachable for `failover_timeout`. */
  | "node_unreachable"
  /** The agent has not returned within its grace period. PostgreSQL may still run. */
  | "agent_down"
  /** The winner can no longer become primary, for example because its WAL does not match the grant. */
  | "takeover_failed"
  /** The winner runs and continues trying, but its promotion or its barrier fails. */
  | "open_failed"
  /** Commits wait, because the standbys cannot stream from the primary. */
  | "unreachable"
  /** PostgreSQL was shut down outside pgraft. */
  | "shut_down"
  | "restart"
  /** An operator has requested a failover. */
  | "requested"
  | "switchover"
  | "forced"
  | "upgrade"
  | "bootstrap";

/** The details of an {@linkcode EpochEndReason}. `ms` is how long the condition had lasted. */
export type EpochEndDetail =
  | { readonly kind: "no_database" | "failover_requested" | "wal_mismatch" | "shut_down" | "stopped" }
  | { readonly kind: "error"; readonly text: string }
  | { readonly kind: "switchover"; readonly target: MemberId | null }
  | {
    readonly kind: "stopping" | "data_gone" | "site_switch_stuck" | "restart_requested" | "started_again";
    readonly member: MemberId;
  }
  /**
   * The primary's agent does not report. `isGone` is true if it is known to be down, and false if it is only silent.
   */
  | { readonly kind: "lost_before_opening" | "wal_stopped"; readonly member: MemberId; readonly isGone: boolean }
  | { readonly kind: "agent_absent"; readonly member: MemberId; readonly ms: number }
  /** PostgreSQL answers neither its agent nor the standbys (`hung`), or the standbys cannot reach it (`unreached`). */
  | { readonly kind: "hung" | "unreached"; readonly member: MemberId; readonly address: string; readonly ms: number }
  | { readonly kind: "open_failed"; readonly member: MemberId; readonly text: string }
  /** The winner makes no progress towards opening. `server` is the state of its PostgreSQL. */
  | { readonly kind: "standstill"; readonly member: MemberId; readonly server: string; readonly ms: number }
  /** The cluster was recovered without a Raft majority, from one member or one site. */
  | { readonly kind: "majority_lost"; readonly member: MemberId; readonly site: string | null }
  | { readonly kind: "upgrade" | "rollback"; readonly oldMajor: number; readonly newMajor: number | null }
  | { readonly kind: "upgrade_failed"; readonly why: UpgradeFailure };

/** Why an epoch went to its winner. */
export type WinnerReason =
  | { readonly kind: "created" | "adopted" }
  | {
    /** It had the most WAL, or an operator named it. */
    readonly kind: "highest" | "named";
    readonly winner: MemberPosition;
    readonly others: readonly (MemberPosition & { readonly lacks: Shortcoming })[];
    readonly archive?: ArchiveFinding | undefined;
  };

/** Why a sealed member lost to the winner. `whyNotChosen()` in the policy defines each code. */
export type Shortcoming =
  | "behind"
  | "unheard"
  | "remote"
  | "ineligible"
  | "unregistered"
  | "needs_recovery"
  | "not_target"
  | "just_failed"
  | "stopped"
  | "unreachable"
  | "refuses_logins"
  | "steps_down"
  | "fewer_slots"
  | "replay_backlog"
  | "lower_priority"
  | "other_zone"
  | "not_former_primary"
  | "further_away"
  | "higher_id"
  | "no_candidate";

/** Why acknowledged commits may be missing. */
export type PossibleLoss =
  /** An upgrade was rolled back, a primary without synchronous standbys lost WAL, or a failover was forced. */
  | { readonly kind: "rollback" | "lost_alone" | "forced" }
  /** A forced failover chose a `position` below what standbys were known to have flushed. */
  | { readonly kind: "below_flushed"; readonly position: Position; readonly flushed: Position };

/** An old primary whose WAL ends before what it had sent, which shows that its disk has lost data (R38). */
export interface Damage extends MemberPosition {
  readonly sent: Position;
  /** Whether its commits waited for no standby, so that no other data directory need have them. */
  readonly wasAlone: boolean;
}

/** The WAL that a member discarded to follow the new primary (R29). */
export interface DiscardedWal {
  readonly id: MemberId;
  /** Null if it could not be counted. */
  readonly bytes: number | null;
  /** Null if it could not be counted. */
  readonly commits: number | null;
  /** False if no client was told that any of it had committed. */
  readonly mayBeAcknowledged: boolean;
}
