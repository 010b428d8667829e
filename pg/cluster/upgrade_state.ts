/**
 * The replicated record of an in-place major upgrade (R44). It is a persisted format, which `apply/upgrade.ts` changes.
 *
 * The primary stops and runs `pg_upgrade --link`. Each standby then builds the same new data directory, with hard links
 * to its own table files. Once enough nodes are linked, the upgrade commits, and the cluster restarts on the new
 * version.
 *
 * ```text
 * preparing -> holding -> paused -> committed -> open -> finished
 *
 * preparing                    -> rehearsed
 * preparing, holding or paused -> failed
 * committed or open            -> rolled_back
 * ```
 *
 * @module
 */
import type { Lsn } from "../../base/mod.ts";
import type { Grant } from "./epoch.ts";
import type { DataDirId, Epoch, MemberId, Timeline } from "./identifiers.ts";

/** Selects PostgreSQL's binaries: those in `binDir`, or else those of a major version in the standard locations. */
export interface Programs {
  readonly major: number | null;
  readonly binDir: string | null;
}

/** The stages of an upgrade in their order, followed by the four ways in which it can end. */
export type UpgradeStage =
  /** Each node checks the new binaries, and the primary rehearses pg_upgrade. */
  | "preparing"
  /** The primary runs a checkpoint, and the routers hold their sessions. */
  | "holding"
  /** The servers stop, and each node builds its new data directory. */
  | "paused"
  /** The new version is the cluster's, and its primary is starting. */
  | "committed"
  /** The new version accepts connections. */
  | "open"
  /** A dry run has succeeded. */
  | "rehearsed"
  /** It was aborted before the commit, and the old version continues. */
  | "failed"
  /** The operator has accepted the new version. */
  | "finished"
  /** The operator has returned to the old version after the commit. */
  | "rolled_back";

/** What an operator asks for. */
export interface UpgradeRequest {
  readonly to: Programs;
  readonly isDryRun: boolean;
  /** Whether a standby stays on the old version until the operator finishes the upgrade. */
  readonly keepsOld: boolean;
  /** The longest allowed downtime. If the stage `paused` lasts longer, the upgrade is aborted. */
  readonly maxPauseMs: number;
  /** Parameters that only the new version knows. */
  readonly settings?: Readonly<Record<string, string>>;
  /** The roles whose code pg_upgrade may run as a superuser. */
  readonly trustedOwners?: readonly string[];
  readonly author: string;
}

/** The last WAL record of a primary that was shut down cleanly. */
export interface CleanEnd {
  readonly systemId: string;
  readonly timeline: Timeline;
  readonly checkpointLsn: Lsn;
}

/** A major upgrade: the request, its stage, and the results of each stage. Those are empty until their stage begins. */
export interface Upgrade extends UpgradeRequest, PreparationResults, PauseResults, RollbackPoint, FollowUpResults {
  /** Counts the cluster's upgrades from 1. Commands name it, so that those of an earlier upgrade are refused. */
  readonly number: number;
  readonly stage: UpgradeStage;
  /** The epoch in which the upgrade began. */
  readonly epoch: Epoch;
  /** That epoch's primary, which runs pg_upgrade. */
  readonly primary: DataDirId;
  /** The major version before the upgrade. */
  readonly formerMajor: number;
  /** Warnings for the operator, from the rehearsal and from ANALYZE. */
  readonly notes: readonly string[];
  /** The event log, oldest first. */
  readonly steps: readonly UpgradeLogEntry[];
}

/** Collected in the stage `preparing`. */
interface PreparationResults {
  /** The members that have checked the new binaries. The stage ends when all have. */
  readonly prepared: readonly MemberId[];
  /** How long the rehearsal of pg_upgrade took; null until the primary is prepared. */
  readonly rehearsalMs: number | null;
  /** Whether data checksums are enabled. The first prepared member sets it, and the others must match. */
  readonly hasChecksums?: boolean;
}

/** Collected in the stage `paused`. `end` is set first, and the primary is linked before any standby. */
interface PauseResults {
  /** Where the old version's WAL ends; null until the primary has shut down. */
  readonly end: CleanEnd | null;
  /** The new database's system identifier; null until the primary is linked. */
  readonly systemId: string | null;
  /** The nodes whose new data directory is complete and synced to disk. */
  readonly linked: readonly DataDirId[];
  /** The standbys that failed to build the new data directory. They are cloned after the upgrade. */
  readonly leftOut: readonly MemberId[];
}

/**
 * What a rollback needs. Both fields are set by the commit if a standby can be spared, and both are cleared by its
 * release or by the rollback. While they are null, no rollback is possible.
 */
interface RollbackPoint {
  /** The standby that stays on the old version. */
  readonly kept: DataDirId | null;
  /** The fields of the cluster state that described the old database. */
  readonly former: { readonly systemId: string | null; readonly grants: readonly Grant[] } | null;
}

/** The results of work that runs while clients are served again. Its failure does not fail the upgrade. */
interface FollowUpResults {
  /** Whether the new primary has gathered planner statistics. */
  readonly isAnalyzed: boolean;
  /** How many attempts to gather the statistics have failed. */
  readonly failedAnalyses: number;
  /** The last error of each member that could not delete leftover files. */
  readonly failedRemovals?: Readonly<Record<MemberId, string>>;
}

/** One entry of an upgrade's event log. */
interface UpgradeLogEntry {
  /** The stage after the event. */
  readonly stage: UpgradeStage;
  readonly event: UpgradeEvent;
  /** Unix milliseconds. */
  readonly atMs: number;
}

/** What has happened in a major upgrade. */
export type UpgradeEvent =
  /** It has reached the stage of that name, the old primary has `stopped`, or the new one has run ANALYZE. */
  | { readonly kind: Exclude<UpgradeStage, "committed" | "failed"> | "stopped" | "analyzed" }
  /** A member has built its new data directory, or is no longer held back for a rollback. */
  | { readonly kind: "linked" | "released"; readonly member: MemberId }
  | { readonly kind: "left_out"; readonly member: MemberId; readonly text: string }
  | { readonly kind: "analysis_failed"; readonly count: number; readonly text: string }
  | { readonly kind: "committed"; readonly kept: DataDirId | null }
  | { readonly kind: "failed"; readonly why: UpgradeFailure };

/** Why a major upgrade was aborted. */
export type UpgradeFailure =
  /** `not_ready` means that the planned stop of the primary was cancelled in the stage `holding`. */
  | { readonly kind: "cancelled" | "not_ready" | "primary_changes" | "too_few_standbys" }
  /** A member has failed, or its data checksum setting differs from the other members'. */
  | { readonly kind: "member_lost" | "primary_lost" | "checksums_on" | "checksums_off"; readonly member: MemberId }
  | { readonly kind: "error"; readonly member: MemberId; readonly text: string }
  /** The new binaries of two members have different major versions. */
  | { readonly kind: "other_major"; readonly member: MemberId; readonly major: number; readonly expected: number }
  /** The rehearsal predicts a downtime above `maxPauseMs`. */
  | { readonly kind: "pause_too_long"; readonly expectedMs: number; readonly limitMs: number }
  /** The actual downtime has reached `maxPauseMs`. */
  | { readonly kind: "pause_over"; readonly limitMs: number };
