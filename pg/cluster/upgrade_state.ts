/**
 * The replicated record of an in-place major upgrade (R44). `upgrade.ts` holds its transitions.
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
  | "finished"
  | "rolled_back";

/** What an operator asks for. */
export interface UpgradeRequest {
  readonly to: Programs;
  readonly isDryRun: boolean;
  /** Whether a standby stays on the old version until the operator finishes the upgrade. */
  readonly keepsOld: boolean;
  /** A longer pause brings the old version back. */
  readonly maxPauseMs: number;
  /** Parameters that only the new version knows. */
  readonly settings?: Readonly<Record<string, string>>;
  readonly author: string;
}

/** The last WAL record of a primary that was shut down cleanly. */
export interface CleanEnd {
  readonly systemId: string;
  readonly timeline: Timeline;
  readonly checkpointLsn: Lsn;
}

/** A major upgrade in place (R44). */
export interface Upgrade extends UpgradeRequest {
  readonly number: number;
  readonly stage: UpgradeStage;
  /** The open epoch in which it began, and that epoch's primary. */
  readonly epoch: Epoch;
  readonly primary: DataDirId;
  readonly formerMajor: number;
  readonly prepared: readonly MemberId[];
  /** How long the rehearsal's pg_upgrade took. */
  readonly rehearsalMs: number | null;
  /** Whether the data of the members that are prepared has checksums. */
  readonly hasChecksums?: boolean;
  /** What the rehearsal and the analysis have found for the operator. */
  readonly notes: readonly string[];
  /** The last error of each member that can't remove what the upgrade has left. */
  readonly failedRemovals?: Readonly<Record<MemberId, string>>;
  /** Where the old version's WAL ends. */
  readonly end: CleanEnd | null;
  /** The new system identifier, once the primary has the new directory. */
  readonly systemId: string | null;
  /** The data directories that hold the new directory durably. */
  readonly linked: readonly DataDirId[];
  /** The standbys that can't, and are cloned afterwards. */
  readonly leftOut: readonly MemberId[];
  /** The linked data directory that stays on the old version, for a rollback. */
  readonly kept: DataDirId | null;
  /** What a rollback brings back. */
  readonly former: { readonly systemId: string | null; readonly grants: readonly Grant[] } | null;
  readonly isAnalyzed: boolean;
  readonly failedAnalyses: number;
  /** What has happened, oldest first. The last says why it ended. Times are Unix milliseconds. */
  readonly steps: readonly { readonly stage: UpgradeStage; readonly event: UpgradeEvent; readonly atMs: number }[];
}

/** What has happened in a major upgrade. */
export type UpgradeEvent =
  /** It has reached the stage of that name. */
  | { readonly kind: Exclude<UpgradeStage, "committed" | "failed"> | "stopped" | "analyzed" }
  | { readonly kind: "linked" | "released"; readonly member: MemberId }
  | { readonly kind: "left_out"; readonly member: MemberId; readonly text: string }
  | { readonly kind: "analysis_failed"; readonly count: number; readonly text: string }
  | { readonly kind: "committed"; readonly kept: DataDirId | null }
  | { readonly kind: "failed"; readonly why: UpgradeFailure };

/** Why a major upgrade was given up. */
export type UpgradeFailure =
  | { readonly kind: "cancelled" | "not_ready" | "primary_changes" | "too_few_standbys" }
  | { readonly kind: "member_lost" | "primary_lost" | "checksums_on" | "checksums_off"; readonly member: MemberId }
  | { readonly kind: "error"; readonly member: MemberId; readonly text: string }
  | { readonly kind: "other_major"; readonly member: MemberId; readonly major: number; readonly expected: number }
  | { readonly kind: "pause_too_long"; readonly expectedMs: number; readonly limitMs: number }
  | { readonly kind: "pause_over"; readonly limitMs: number };

/** The stop, the standbys' links and the start add about this much to pg_upgrade. */
const PAUSE_FACTOR = 1.5;
/** How often the new primary tries to gather the planner's statistics. */
export const MAX_ANALYSES = 3;

/** Whether any failure still brings the old version back. */
export function isUncommitted({ stage }: Upgrade): boolean {
  return stage === "preparing" || stage === "holding" || stage === "paused";
}

/** How long clients will wait; null before the rehearsal. */
export function expectedPauseMs({ rehearsalMs }: Upgrade): number | null {
  return rehearsalMs && Math.round(PAUSE_FACTOR * rehearsalMs);
}

/** Whether the new primary still has to gather the planner's statistics, and has a try left. */
export function awaitsAnalysis({ stage, isAnalyzed, failedAnalyses }: Upgrade): boolean {
  return stage === "open" && !isAnalyzed && failedAnalyses < MAX_ANALYSES;
}
