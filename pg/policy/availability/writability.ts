/**
 * Derives from the agents' reports whether the cluster accepts writes. A positive result needs recent evidence; the
 * absence of errors is not enough.
 *
 * @module
 */
import {
  type ActivePhase,
  type ClusterState,
  type EpochEndDetail,
  type MemberId,
  newestGrant,
  newestRule,
  primaryId,
} from "../../cluster/mod.ts";
import { currentReport, type Observations } from "../decision.ts";
import type { AgentReport } from "../report/agent_report.ts";
import { confirmingStandbys } from "../streaming.ts";
import { type GroupView, hasVoterQuorum } from "../voters.ts";

/** How long an acknowledged write probe is evidence that the primary is writable. There are two a second. */
const MAX_COMMIT_AGE_MS = 3000;

/** Whether clients can write. Each other kind names the first piece of evidence that is missing, or that says no. */
export type Writability =
  | { readonly kind: "no_majority" | "electing" | "upgrading" | "no_usable_data" | "choosing" }
  | { readonly kind: "no_database"; readonly bootstrapNode: MemberId | null }
  | {
    readonly kind:
      | "writable"
      | "promoting"
      | "awaits_standby"
      /** The primary's agent is unreachable. */
      | "unheard"
      /** No recent write probe was acknowledged. */
      | "no_commits"
      /** PostgreSQL does not run as the primary of this epoch. */
      | "not_serving"
      | "closed"
      /** All connection slots are taken. */
      | "full"
      | "logins_unknown"
      | "wraparound";
    readonly primary: MemberId;
  }
  | { readonly kind: "logins_refused" | "system_error"; readonly primary: MemberId; readonly detail: string }
  | { readonly kind: "open_failed" | "stalled"; readonly primary: MemberId; readonly detail: EpochEndDetail }
  | {
    readonly kind: "commits_wait";
    readonly primary: MemberId;
    readonly required: number;
    readonly streaming: number;
  };

/**
 * The claim that clients can write. It needs a Raft leader, an open epoch, and a current report of that epoch's
 * primary which says that it is open, admits clients, has not stalled, assigns transaction IDs, and has the standbys
 * that its commits wait for. A recent write probe must have been acknowledged.
 */
export function assessWritability(state: ClusterState, observations: Observations, group: GroupView): Writability {
  if (!group.hasLeader) return { kind: hasVoterQuorum(group.voters, []) ? "electing" : "no_majority" };
  const { phase, upgrade } = state;
  if (phase.kind === "unformed") return { kind: "no_database", bootstrapNode: null };
  if (phase.kind === "bootstrapping") return { kind: "no_database", bootstrapNode: phase.bootstrapNode };
  if (phase.kind === "sealing") {
    if (upgrade?.stage === "paused" || upgrade?.stage === "committed") return { kind: "upgrading" };
    const haveAllFailed = state.members.keys().map((id) => currentReport(observations, id))
      .every((report) => report?.state === "failed" && report.position === null);
    return { kind: haveAllFailed ? "no_usable_data" : "choosing" };
  }
  return assessPrimaryWritability(state, phase, observations);
}

/** Checks the node that holds the current grant. Causes come before their symptoms, such as a lack of commits. */
function assessPrimaryWritability(state: ClusterState, phase: ActivePhase, observations: Observations): Writability {
  const primary = primaryId(state);
  const report = currentReport(observations, primary);
  const failure = report?.failure?.epoch === phase.epoch ? report.failure : null;
  const required = newestRule(state)?.required ?? 0;
  const streaming = confirmingStandbys(state, observations).length;
  if (phase.kind === "granted") {
    if (failure?.reason === "open_failed") return { kind: "open_failed", primary, detail: failure.detail };
    return { kind: newestGrant(state)?.promoted && streaming < required ? "awaits_standby" : "promoting", primary };
  }

  if (!report) return { kind: "unheard", primary };
  if (report.primary?.epoch !== phase.epoch) return { kind: "not_serving", primary };
  if (!report.primary.open) return { kind: "closed", primary };
  if (report.loginsRefused !== undefined) {
    return { kind: report.hasSystemError ? "system_error" : "logins_refused", primary, detail: report.loginsRefused };
  }
  if (report.isFull) return { kind: "full", primary };
  if (failure) return { kind: "stalled", primary, detail: failure.detail };
  if (report.primary.lacksIds) return { kind: "wraparound", primary };
  if (streaming < required) return { kind: "commits_wait", primary, required, streaming };
  if (report.areLoginsUnknown) return { kind: "logins_unknown", primary };
  const sinceCommitMs = observations.get(primary)?.sinceCommitMs ?? Infinity;
  return { kind: sinceCommitMs < MAX_COMMIT_AGE_MS ? "writable" : "no_commits", primary };
}

/** Whether a report shows the current primary accepting connections, without a failure. */
export function isOpenPrimary({ phase }: ClusterState, report: AgentReport | null): boolean {
  return phase.kind === "open" && report?.primary?.epoch === phase.epoch && report.primary.open && !report.failure;
}

/** How many database nodes the primary's site has. */
export function countLocalMembers({ members }: Pick<ClusterState, "members">): number {
  return [...members.values()].filter(({ isRemote }) => !isRemote).length;
}
