/**
 * The commands that change the replicated state. They are stored in the Raft log, so their fields are a persisted
 * format.
 *
 * Most name the epoch, version or number that they are based on, and are refused if it has changed (R10). `atMs` is the
 * proposer's wall-clock time in Unix milliseconds, because the reducer cannot read a clock.
 *
 * The primary changes by four commands:
 *
 * ```text
 * attempt    ends the epoch, after which each node seals.
 * grant      gives the next epoch to a sealed node with the highest position.
 * promoted   reports that the winner's PostgreSQL has left recovery.
 * opened     admits clients after the barrier.
 * ```
 *
 * @module
 */
import type { Lsn } from "../../base/mod.ts";
import type { ClusterSettings, ConfigVersion, NamedHbaRule, SyncMode } from "./config.ts";
import type { ArchiveFinding, AttemptKind, CatchUp, FlushedPosition, ProposedRule, SealedAt } from "./epoch.ts";
import type { DiscardedWal, EpochEndDetail, EpochEndReason, HistoryRecord } from "./history.ts";
import type { DataDirId, DataIncarnation, Epoch, MemberId, Timeline } from "./identifiers.ts";
import type { Locality, Tags, TaskKind, TaskOutcome } from "./members.ts";
import type { CleanEnd, UpgradeFailure, UpgradeRequest } from "./upgrade_state.ts";

/** An agent registers its member, or updates the member's data. */
export interface RegisterCommand extends Locality {
  readonly type: "register";
  readonly id: MemberId;
  readonly name?: string;
  readonly host: string;
  readonly port: number;
  readonly version: string;
  /** The mode in the member's configuration file. Ignored after bootstrap, or once an operator has set the mode. */
  readonly mode: SyncMode;
  /** The password verifier of the member's own role. */
  readonly verifier: string;
}

/** Appoints the member that creates the database. */
export interface AppointCommand {
  readonly type: "appoint";
  readonly bootstrapNode: MemberId;
  /** The number of the previous bootstrap attempt. */
  readonly after: number;
}

/** The bootstrap node has created the database and is granted epoch 1 (R34). */
export interface BootstrapDatabaseCommand {
  readonly type: "found";
  readonly bootstrapNode: MemberId;
  readonly attempt: number;
  readonly systemId: string;
  readonly incarnation: DataIncarnation;
  /** The bootstrap node's parameters. They become the first version of the cluster's configuration. */
  readonly parameters: Readonly<Record<string, string>>;
  /** The parameters that tuning has set. */
  readonly tuned?: readonly string[];
  /** From the bootstrap node's configuration file. */
  readonly cluster: Omit<ClusterSettings, "synchronousMode">;
  /** The bootstrap node's pg_hba rules. */
  readonly hba: readonly NamedHbaRule[];
  /** The timeline of epoch 1, above all timelines in the data directory: every primary is promoted (R24). */
  readonly timeline: Timeline;
  /** Whether an existing database was adopted. */
  readonly isAdopted: boolean;
  readonly atMs: number;
}

/** A step of the major upgrade that has this number (R44). */
export type UpgradeCommand =
  & { readonly type: "upgrade"; readonly number: number; readonly atMs: number }
  & (
    | { readonly step: "begin"; readonly request: UpgradeRequest }
    /** A member has the binaries and the libraries. The primary has also rehearsed. */
    | {
      readonly step: "prepared";
      readonly id: MemberId;
      readonly major: number;
      readonly rehearsalMs: number | null;
      readonly hasChecksums?: boolean;
      readonly notes: readonly string[];
    }
    /** The primary has shut down cleanly. */
    | { readonly step: "stopped"; readonly end: CleanEnd }
    /** A node's new data directory is complete and synced to disk. */
    | { readonly step: "linked"; readonly copy: DataDirId; readonly systemId: string }
    /** A node has failed to link, to delete files or to run ANALYZE. The upgrade continues. */
    | { readonly step: "left_out" | "removal_failed" | "analysis_failed"; readonly id: MemberId; readonly why: string }
    /** Aborts an upgrade that is not committed. */
    | { readonly step: "fail"; readonly why: UpgradeFailure }
    | { readonly step: "analyzed"; readonly notes: readonly string[] }
    /** See `apply/upgrade_commit.ts`. */
    | { readonly step: "commit" | "release" | "finish" | "rollback" }
  );

/** Ends the current epoch: every database node must seal (R11). */
export interface AttemptCommand {
  readonly type: "attempt";
  readonly epoch: Epoch;
  /** The expected current phase, so that the decisions of two leaders cannot both apply (R10). */
  readonly expected: { readonly kind: string; readonly epoch: Epoch };
  readonly attempt: AttemptKind;
  readonly reason: EpochEndReason;
  readonly detail: EpochEndDetail;
  readonly cause?: string;
  /** When writes stopped. */
  readonly lostAtMs: number;
  readonly atMs: number;
}

/** A preferred member first copies the WAL that it lacks (R16). */
export interface CatchUpCommand {
  readonly type: "catch_up";
  readonly epoch: Epoch;
  /** Null cancels the catch-up. */
  readonly catchUp: CatchUp | null;
}

/** Allows the running attempt to lose data (R31). */
export interface ForceCommand {
  readonly type: "force";
  readonly epoch: Epoch;
  readonly target: MemberId | null;
  /** Whether the WAL archive may have commits that the surviving nodes lack. */
  readonly archive?: ArchiveFinding;
  readonly atMs: number;
}

/** The basis on which an epoch is granted. */
export type Coverage =
  /** The sealed data directories cover every sync rule in effect (R2). */
  | "covered"
  /** An operator abandons the uncovered sync rules (R31). */
  | "forced";

/** Grants an epoch to the winner of an attempt, with its timeline and sync rule (R17). */
export interface GrantCommand extends ProposedRule, Pick<HistoryRecord, "why" | "gaveUp" | "possibleLoss" | "damage"> {
  readonly type: "grant";
  readonly epoch: Epoch;
  readonly winner: DataDirId;
  readonly timeline: Timeline;
  /** The epoch whose WAL the new timeline continues, from `startLsn`. */
  readonly parent: Epoch;
  readonly startLsn: Lsn;
  readonly coverage: Coverage;
  readonly sealed: readonly SealedAt[];
  readonly atMs: number;
}

/** The winner has promoted. Carries the actual fork point of its timeline. */
export interface PromotedCommand {
  readonly type: "promoted";
  readonly epoch: Epoch;
  readonly winner: DataDirId;
  readonly switchLsn: Lsn;
  readonly atMs: number;
}

/** The barrier has passed: clients may connect, and older sync rules are retired (R20). */
export interface OpenedCommand {
  readonly type: "opened";
  readonly epoch: Epoch;
  readonly winner: DataDirId;
  /** The number of the sync rule that the barrier passed under. */
  readonly rule: number;
  readonly barrierAtMs: number;
  /** How long no write was acknowledged; null if unknown. */
  readonly gapMs: number | null;
  readonly atMs: number;
}

/**
 * Adds a sync rule to the newest epoch. PostgreSQL and the Raft log can't change atomically, so the old rule stays in
 * effect until `retire_rules` (R18).
 */
export interface ProposeRuleCommand extends ProposedRule {
  readonly type: "propose_rule";
  readonly epoch: Epoch;
  /** The number of the rule to replace. */
  readonly replaces: number;
}

/** PostgreSQL uses the new sync rule, its barrier has passed, and the walsenders of removed standbys are gone (R18). */
export interface RetireRulesCommand {
  readonly type: "retire_rules";
  readonly epoch: Epoch;
  readonly primary: DataDirId;
  /** The rule that stays. */
  readonly rule: number;
}

/** Records a position that k standbys have flushed, so that a later loss of that WAL can be detected (R38). */
export interface FlushedCommand extends FlushedPosition {
  readonly type: "flushed";
}

/** Sets the given tags of a member. The others keep their values, which a concurrent request may have changed. */
export interface TagsCommand {
  readonly type: "tags";
  readonly id: MemberId;
  readonly tags: Partial<Tags>;
}

/** Sets the synchronous mode before a cluster configuration holds it. */
export interface ModeCommand {
  readonly type: "mode";
  readonly mode: SyncMode;
}

/** Pauses or resumes automatic decisions such as failovers. Operators' requests still run (R33). */
export interface PauseCommand {
  readonly type: "pause";
  readonly paused: boolean;
}

/** Prepares a switchover while the primary keeps serving (R32). */
export interface PrepareSwitchoverCommand {
  readonly type: "switchover";
  readonly epoch: Epoch;
  readonly target: MemberId | null;
}

/** Cancels a switchover that could not be prepared. The primary never stopped. */
export interface CancelSwitchoverCommand {
  readonly type: "cancel_switchover";
  readonly epoch: Epoch;
  readonly number: number;
}

/** An operator changes the configuration of the whole cluster. */
export interface ConfigureCommand extends Omit<ConfigVersion, "version"> {
  readonly type: "configure";
  /** The version that this change is based on. */
  readonly after: number;
}

/** Turns a member's maintenance mode on or off. */
export interface MaintenanceCommand {
  readonly type: "maintenance";
  readonly id: MemberId;
  readonly maintenance: boolean;
  /** Also stops PostgreSQL until the maintenance ends. */
  readonly stopped?: true;
}

/** An operator requests a task on a member. */
export interface AssignTaskCommand {
  readonly type: "task";
  readonly id: MemberId;
  readonly kind: TaskKind;
  /** Whether the task may stop a primary, which interrupts the service. */
  readonly inPlace: boolean;
  /** Set if a `reinit` deletes the old data directory before it clones. */
  readonly discards?: true;
  /** The number of the last task that was known when this one was found to leave enough standbys. */
  readonly checkedAfter?: number;
  readonly atMs: number;
}

/** The WAL that a member discarded to follow the new primary (R29). */
export interface DiscardedWalCommand extends DiscardedWal {
  readonly type: "gave_up";
  readonly epoch: Epoch;
}

/** The changes of one registered member. */
export type MemberCommand =
  | TagsCommand
  | MaintenanceCommand
  | AssignTaskCommand
  | { readonly id: MemberId } & MemberChange;

type MemberChange =
  /** A member has a new data directory, consistent and following (R4). */
  | {
    readonly type: "enter";
    readonly incarnation: DataIncarnation;
    /** The previous incarnation; null if there was none. */
    readonly replaces: DataIncarnation | null;
    readonly epoch: Epoch;
  }
  /** A standby has caught up, and now counts towards the cluster size from which k is derived (R6). */
  | { readonly type: "count" }
  /** A member is about to be removed and must be taken out of the sync rules. */
  | {
    readonly type: "leave";
    /** The member has left the Raft group already. */
    readonly leftGroup?: true;
  }
  /** A member's removal was refused, so it no longer leaves. */
  | { readonly type: "stay" }
  /** A member was removed. */
  | { readonly type: "forget" }
  /** The primary has removed the access of a leaving member, which receives no more data (R18). */
  | { readonly type: "exclude" }
  /** A member's agent is being stopped and leaves PostgreSQL running, or is back (R8). */
  | { readonly type: "away"; readonly away: boolean }
  /** A voter becomes a read replica (R52). The proposer has checked that the `remaining` voters are enough. */
  | { readonly type: "demote"; readonly remaining: readonly MemberId[] }
  /** A read replica becomes an ordinary member. */
  | { readonly type: "promote" }
  /** The member's agent has finished the task, or reports why it cannot. */
  | { readonly type: "fulfil"; readonly number: number; readonly outcome: TaskOutcome };

/** Every change of the replicated state. */
export type ClusterCommand =
  | RegisterCommand
  | AppointCommand
  | BootstrapDatabaseCommand
  | UpgradeCommand
  | AttemptCommand
  | CatchUpCommand
  | ForceCommand
  | GrantCommand
  | PromotedCommand
  | OpenedCommand
  | ProposeRuleCommand
  | RetireRulesCommand
  | FlushedCommand
  | MemberCommand
  | ModeCommand
  | PauseCommand
  | PrepareSwitchoverCommand
  | CancelSwitchoverCommand
  | ConfigureCommand
  | DiscardedWalCommand;

/** The result of applying a command. */
export type CommandResult =
  | { readonly kind: "done" }
  /** The command no longer fits the state; nothing has changed. */
  | { readonly kind: "refused"; readonly why: string };
