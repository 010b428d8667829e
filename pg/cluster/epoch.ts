/**
 * The life cycle of an epoch, and the records that make a change of primary safe.
 *
 * An attempt ends an epoch and begins the next, for which every node seals. The Raft leader then grants the epoch to a
 * node that has every acknowledged commit. That node promotes, and accepts clients once it has passed the barrier.
 *
 * ```text
 * unformed -> bootstrapping -> granted --barrier--> open
 *                               ^   |                |
 *                         grant |   | attempt        | attempt
 *                               |   v                |
 *                              sealing <-------------+
 * ```
 *
 * @module
 */
import type { Lsn } from "../../base/mod.ts";
import type { DataDirId, DataIncarnation, Epoch, MemberId, MemberPosition, Position, Timeline } from "./identifiers.ts";

/** How many sync rules of one epoch may be in effect before no more are proposed. */
export const MAX_RULES = 32;

/** How many grants are kept. A data directory that is older than all of them must be cloned. */
export const MAX_GRANTS = 1000;

/** The phase of the cluster in the life cycle of an epoch. */
export type ClusterPhase =
  /** There is no database yet. */
  | { readonly kind: "unformed" }
  /** The bootstrap node creates the database. */
  | { readonly kind: "bootstrapping"; readonly bootstrapNode: MemberId; readonly attempt: number }
  /** Every database node seals for `epoch` (R11). */
  | {
    readonly kind: "sealing";
    readonly epoch: Epoch;
    readonly attempt: AttemptKind;
    readonly catchUp: CatchUp | null;
  }
  /** The winner promotes and passes its barrier. It is still closed to clients. */
  | { readonly kind: "granted"; readonly epoch: Epoch }
  /** Clients may connect. */
  | {
    readonly kind: "open";
    readonly epoch: Epoch;
    /** A switchover that is being prepared while the old primary still serves. */
    readonly switchover: PendingSwitchover | null;
  };

/** The phase in which members seal for an attempt. */
export type SealingPhase = Extract<ClusterPhase, { kind: "sealing" }>;

/** A phase in which a member is or is becoming the primary. */
export type ActivePhase = Extract<ClusterPhase, { kind: "granted" | "open" }>;

/** A switchover before its attempt: the primary makes a checkpoint first. */
interface PendingSwitchover {
  readonly number: number;
  readonly target: MemberId | null;
}

/** The kind of attempt, which determines how the winner is chosen. */
export type AttemptKind =
  /** The leader has found that the primary has failed. */
  | { readonly kind: "automatic" }
  /** A switchover: the old primary shuts down cleanly, and the target is preferred (R32). */
  | { readonly kind: "planned"; readonly target: MemberId | null }
  /** The old primary restarts in place: on request, or after a crash during a pause (R33). */
  | { readonly kind: "restart"; readonly target: MemberId }
  /** The pause of a major upgrade. Nobody seals, until it becomes a restart on the old or the new version (R44). */
  | { readonly kind: "upgrade"; readonly target: MemberId }
  /** A forced failover: the operator accepts that the sealed nodes may lack acknowledged commits (R31). */
  | {
    readonly kind: "forced";
    readonly target: MemberId | null;
    readonly archive?: ArchiveFinding;
    /** Nothing is granted before the target has sealed, because it is known to have the most WAL (R48). */
    readonly awaitsTarget?: true;
  };

/** A standby copies missing WAL from another member before it can win (R16). */
export interface CatchUp {
  readonly source: DataDirId;
  readonly target: DataDirId;
  /** The epoch of the source's last WAL record. The target follows it from now on (R14). */
  readonly epoch: Epoch;
  readonly lsn: Lsn;
  /** Set if another member could win at once, and the catch-up only serves the operator's choice of target. */
  readonly isOptional?: true;
}

/** A sealed member's position when the winner was chosen. */
export interface SealedAt {
  readonly id: MemberId;
  readonly incarnation: DataIncarnation;
  readonly position: Position | null;
  /** The last epoch that the data directory was configured to follow. Present only if its position is unknown. */
  readonly followed?: Epoch;
}

/**
 * A sync rule: `primary` acknowledges a commit only when at least `required` of `standbys` have flushed it. In effect
 * from its log entry until a later entry retires it (R1).
 */
export interface SyncRule {
  readonly number: number;
  readonly epoch: Epoch;
  readonly primary: DataDirId;
  readonly standbys: readonly DataDirId[];
  readonly required: number;
}

/** A sync rule as proposed in a command. */
export type ProposedRule = Pick<SyncRule, "standbys" | "required">;

/** Gives an epoch to one data directory (R17). */
export interface Grant {
  readonly epoch: Epoch;
  readonly winner: DataDirId;
  readonly timeline: Timeline;
  /** The epoch whose WAL this epoch continues; 0 for the first. */
  readonly parent: Epoch;
  /** Where the epoch's WAL begins: the winner's position at first, the actual fork point after the promotion. */
  readonly startLsn: Lsn;
  /** Whether the winner has reported its promotion, which makes `startLsn` final. */
  readonly promoted: boolean;
  readonly proof: GrantProof;
  /**
   * An epoch that had opened, but whose primary has lost all of its WAL. Nodes that still have some must not be
   * rewound, because it may contain acknowledged commits (R38).
   */
  readonly lostEpoch?: Epoch;
}

/**
 * The evidence that a winner had every acknowledged commit. It tells whether WAL beyond the fork point matters (R38).
 */
export type GrantProof =
  /**
   * The parent epoch's primary was sealed, and its WAL ended at or before the fork point. If a standby has later WAL,
   * that primary's disk has lost it, and it may have been acknowledged.
   */
  | "primary"
  /** Enough standbys were sealed. Later WAL was never acknowledged. */
  | "standbys"
  /** Nothing, as in a forced failover. Later WAL may have been acknowledged. */
  | "none";

/**
 * A position that a quorum of synchronous standbys has flushed. A node below it may lack acknowledged commits, so it
 * cannot win unless an operator forces it (R38).
 */
export interface FlushedPosition extends Position {
  /** Unix milliseconds. */
  readonly atMs: number;
}

/** What the archive had when an operator forced an attempt (R43). */
export interface ArchiveFinding {
  readonly comparison: ArchiveComparison;
  /** The ID of a later archive that the cluster, or a copy of it, has started. */
  readonly successor?: string | null;
  /** `passed` if the archive has nothing that the members lack. Otherwise `refused`, unless the operator waived it. */
  readonly outcome: "passed" | "skipped" | "refused";
  /** Its highest timeline; 0 if it could not be read. */
  readonly timeline: Timeline;
  /** Whether it is known to have WAL that no reachable member has. */
  readonly isAhead: boolean;
}

/** How the archive compares with the data directories that are left (R43). */
export type ArchiveComparison =
  | { readonly kind: "empty" }
  | { readonly kind: "unreadable"; readonly text: string }
  /** The archive has WAL of `timeline`, but not that timeline's history. */
  | { readonly kind: "history_lost"; readonly timeline: Timeline }
  /** No comparison is possible: the grants do not match the archive's timelines, or no member has valid data. */
  | ArchiveEnd & { readonly kind: "unknown_timeline" | "no_survivor" }
  /** `survivor`, the most advanced member, has all archived WAL (`held`) or lacks some of it (`ahead`). */
  | ArchiveEnd & { readonly kind: "held" | "ahead"; readonly survivor: MemberPosition };

/** Where the archived WAL ends. */
interface ArchiveEnd {
  readonly endLsn: Lsn;
  /** Unix milliseconds. */
  readonly atMs: number;
}
