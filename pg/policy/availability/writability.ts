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
  isCoreMember,
  type MemberId,
  newestGrant,
  newestRule,
  primaryId,
} from "../../cluster/mod.ts";
import { currentReport, type Observations } from "../decision.ts";
import type { AgentReport } from "../report/agent_report.ts";
import { confirmingStandbys } from "../streaming.ts";
import { type GroupView, hasVoterQuorum } from "../voters.ts";
import { cannotConnectToPrimary, findPrimaryLinkFault, servesEstablishedConnections } from "./primary_link.ts";

/** How long an acknowledged write probe is evidence that the primary is writable. There are two a second. */
const MAX_COMMIT_AGE_MS = 3000;

/** Whether clients can write. Every kind but `writable` names the first check that failed or lacked evidence. */
export type Writability =
  | { readonly kind: "no_quorum" | "electing" | "upgrading" | "no_usable_data" | "choosing" }
  | { readonly kind: "no_database"; readonly bootstrapNode: MemberId | null }
  | {
    readonly kind:
      | "writable"
      | "promoting"
      /** The new primary has promoted, but too few synchronous standbys stream for it to accept clients. */
      | "awaits_standby"
      /** The primary's agent is unreachable. */
      | "unheard"
      /** No recent write probe was acknowledged. */
      | "no_commits"
      /** PostgreSQL has exited. */
      | "stopped"
      /** PostgreSQL does not run as the primary of this epoch. */
      | "not_serving"
      /** The agent keeps clients out through pg_hba.conf. */
      | "closed"
      /** The data or WAL disk is full. */
      | "disk_full"
      /** All connection slots are taken. */
      | "full"
      | "logins_unknown"
      /** PostgreSQL assigns no transaction IDs. */
      | "wraparound";
    readonly primary: MemberId;
  }
  | { readonly kind: "logins_refused" | "system_error"; readonly primary: MemberId; readonly detail: string }
  /** The nodes in `from`, among them the one that asks, cannot open new connections to the primary. */
  | { readonly kind: "no_new_connections"; readonly primary: MemberId; readonly from: readonly MemberId[] }
  | { readonly kind: "open_failed" | "stalled"; readonly primary: MemberId; readonly detail: EpochEndDetail }
  | {
    readonly kind: "commits_blocked";
    readonly primary: MemberId;
    readonly required: number;
    readonly streaming: number;
  };

/**
 * Decides whether clients can write. That needs a Raft leader, an open epoch, and a current report of that epoch's
 * primary which says that it is open, has disk space, admits clients, has not stalled, assigns transaction IDs, and has the standbys
 * that its commits wait for. A recent write probe must have been acknowledged, and the node that asks must be able to
 * connect to the primary, as its router would.
 */
export function assessWritability(state: ClusterState, observations: Observations, group: GroupView): Writability {
  if (!group.hasLeader) return { kind: hasVoterQuorum(group.voters, []) ? "electing" : "no_quorum" };
  const { phase, upgrade } = state;
  if (phase.kind === "unformed") return { kind: "no_database", bootstrapNode: null };
  if (phase.kind === "bootstrapping") return { kind: "no_database", bootstrapNode: phase.bootstrapNode };
  if (phase.kind === "sealing") {
    if (upgrade?.stage === "paused" || upgrade?.stage === "committed") return { kind: "upgrading" };
    const haveAllFailed = state.members.keys().map((id) => currentReport(observations, id))
      .every((report) => report?.state === "failed" && report.position === null);
    return { kind: haveAllFailed ? "no_usable_data" : "choosing" };
  }
  return assessPrimaryWritability(state, phase, observations, group.localId);
}

/** Checks the epoch's primary. The order matters: a cause is reported in preference to its symptoms. */
function assessPrimaryWritability(
  state: ClusterState,
  phase: ActivePhase,
  observations: Observations,
  localId: MemberId,
): Writability {
  const primary = primaryId(state);
  const report = currentReport(observations, primary);
  const failure = report?.failure?.epoch === phase.epoch ? report.failure : null;
  const required = newestRule(state)?.required ?? 0;
  const streaming = confirmingStandbys(state, observations).length;
  if (phase.kind === "granted") {
    if (failure?.reason === "open_failed") return { kind: "open_failed", primary, detail: failure.detail };
    const awaitsStandby = newestGrant(state)?.promoted && streaming < required;
    return { kind: awaitsStandby ? "awaits_standby" : "promoting", primary };
  }

  if (!report) return { kind: "unheard", primary };
  if (failure?.reason === "postmaster_exited") return { kind: "stopped", primary };
  if (report.primary?.epoch !== phase.epoch) return { kind: "not_serving", primary };
  if (!report.primary.open) return { kind: "closed", primary };
  if (report.primary.isDiskFull) return { kind: "disk_full", primary };
  if (report.loginsRefused !== undefined) {
    return { kind: report.hasSystemError ? "system_error" : "logins_refused", primary, detail: report.loginsRefused };
  }
  if (report.isFull) return { kind: "full", primary };
  if (failure) return { kind: "stalled", primary, detail: failure.detail };
  if (report.primary.lacksIds) return { kind: "wraparound", primary };
  if (streaming < required) return { kind: "commits_blocked", primary, required, streaming };
  const from = whoCannotConnect(state, observations, localId);
  // A primary whose host drops all new connections gets no response to its own test login either.
  const isLocalAffected = from.includes(localId) || (from.length > 0 && report.areLoginsUnknown);
  if (isLocalAffected) return { kind: "no_new_connections", primary, from };
  if (report.areLoginsUnknown) return { kind: "logins_unknown", primary };

  // No problem is reported, but only a recent commit shows that writes work.
  return { kind: hasRecentCommit(observations, primary) ? "writable" : "no_commits", primary };
}

/** Whether one of a primary's write probes has recently been acknowledged. */
export function hasRecentCommit(observations: Observations, primary: MemberId): boolean {
  const observation = observations.get(primary);
  return observation !== undefined && observation.sinceCommitMs < MAX_COMMIT_AGE_MS;
}

/** The nodes that are known to be unable to open a new connection to the primary. */
function whoCannotConnect(state: ClusterState, observations: Observations, localId: MemberId): readonly MemberId[] {
  if (!servesEstablishedConnections(state, observations)) return [];
  const others = findPrimaryLinkFault(state, observations)?.from ?? [];
  return [...state.members.keys()].filter((id) =>
    id === localId ? cannotConnectToPrimary(state, observations, id) : others.includes(id)
  );
}

/** Whether a report shows the current primary accepting connections, without a failure. */
export function isOpenPrimary({ phase }: ClusterState, report: AgentReport | null): boolean {
  return phase.kind === "open" && report?.primary?.epoch === phase.epoch && report.primary.open && !report.failure;
}

/** How many database nodes the primary's site has, without read replicas. */
export function countLocalMembers({ members }: Pick<ClusterState, "members">): number {
  return [...members.values()].filter(isCoreMember).length;
}
