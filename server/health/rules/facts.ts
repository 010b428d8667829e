/**
 * The input of the health rules, and predicates that several rules share. service/health.ts assembles it from the
 * replicated state, the agents' reports and the nodes' measurements.
 *
 * @module
 */
import type { NameOf } from "../../../base/mod.ts";
import type { BackupProblem } from "../../../pg/backup/archive/mod.ts";
import type { HistoryRecord, NamedHbaRule, Upgrade } from "../../../pg/cluster/mod.ts";
import type { BackupJobJson } from "../../backup/schemas.ts";
import type { UnroutableRule } from "../../ha/config/router_rules.ts";
import type { JobJson, MemberJson } from "../../ha/schemas.ts";
import type { RunsAs } from "../../platform/http/schemas.ts";
import type { ExpiringToken } from "../../platform/tokens.ts";
import type { MoveRisks } from "../../router/queries.ts";
import type { Examination } from "../measure/facts.ts";
import type { ClusterView } from "../status.ts";
import type { Work } from "./work.ts";

export const MB = 1024 ** 2;
export const BUSY_SHARE = 0.8;

/** A member's current state, and whatever has been measured of it. */
export type MemberFacts = MemberJson & Partial<Examination> & {
  /** The upstream that a standby tries in vain to stream from, though nothing is wrong with the standby. */
  readonly unreached?: number | null;
  /** Whether `ctl nodes stop` keeps its PostgreSQL stopped. */
  readonly isKeptStopped?: boolean;
  /** How long its agent or its postmaster has lately waited for a processor. */
  readonly cpuWaitMs?: number;
  readonly runs?: RunsAs | undefined;
};

/** All that the rules read. */
export interface Facts extends ClusterView {
  readonly members: readonly MemberFacts[];
  readonly nowMs: number;
  /** It also knows the members that were removed. */
  readonly nameOf: NameOf;
  /** The changes of primary, oldest first. */
  readonly history: readonly HistoryRecord[];
  /** How many standbys may be promoted; null with fewer than two data members. */
  readonly candidates: number | null;
  readonly work?: Work;
  /** From `availabilityHint`. */
  readonly serviceHint?: string | null;
  readonly jobs: readonly JobJson[];
  /** The major upgrade that has not ended. */
  readonly upgrade:
    | Pick<
      Upgrade,
      "stage" | "isDryRun" | "primary" | "formerMajor" | "to" | "kept" | "steps" | "isAnalyzed" | "failedAnalyses"
    >
    | null;
  readonly backupJob: BackupJobJson | null;
  readonly backupProblems: readonly BackupProblem[];
  readonly keys: { readonly bytes: number; readonly quotaBytes: number };
  /** Whether a former member may know the cluster secret, which is still valid. */
  readonly isSecretExposed?: boolean;
  readonly expiringTokens?: readonly ExpiringToken[];
  readonly webhookFailure?: string | null;
  /** Whether this node was removed with a lost site, and may have commits that the cluster lacks. */
  readonly hasUnsavedCommits?: boolean;
  /** Whether the node that is asked is no member any more. */
  readonly isRemoved?: boolean;
  /** This node's site, if another one has votes. */
  readonly secondSite?: string | undefined;
  readonly unroutable?: readonly UnroutableRule[];
  /** Whether the doctor asks. Only it gathers the rest. */
  readonly isDoctor?: boolean;
  /** Absent while the cluster's configuration has no rules of its own. */
  readonly hba?: readonly NamedHbaRule[] | undefined;
  /** Absent if the primary did not answer. */
  readonly risks?: MoveRisks | undefined;
}

/** Whether an upgrade has stopped the servers on purpose. */
export function isUpgradePause({ upgrade }: Facts): boolean {
  return upgrade?.stage === "paused" || upgrade?.stage === "committed";
}

/** Whether a member serves, and its disks or its server were not measured. No server is asked during a takeover. */
export function lacksMeasurement(member: MemberFacts, { primary }: Pick<Facts, "primary">): boolean {
  const { state, open, disks, server } = member;
  const isAsked = primary !== null && (open === true || state === "streaming");
  return isServing(member) && (!disks?.every(({ usage }) => usage) || isAsked && !server);
}

export function memberOf({ members }: Facts, id?: number | null): MemberFacts | undefined {
  return members.find((one) => one.id === id);
}

export function isServing({ state }: MemberJson): boolean {
  return state === "running" || state === "streaming";
}
