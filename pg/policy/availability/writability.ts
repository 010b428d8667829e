/**
 * Derives from the agents' reports whether the cluster accepts writes, and which standbys really stream. Status and
 * health checks use this. A positive result needs recent evidence; the absence of errors is not enough.
 *
 * @module
 */
import {
  type ClusterState,
  type EpochEndDetail,
  type MemberId,
  newestGrant,
  newestRule,
  primaryId,
} from "../../cluster/mod.ts";
import { currentReport, type Observations } from "../decision.ts";
import type { AgentReport } from "../report/agent_report.ts";

/**
 * How long the primary must miss a standby to contradict it. A shorter absence may only mean that the standby's report
 * is newer than the primary's.
 */
const MIN_ABSENT_MS = 1000;
/**
 * How long a stream must be idle to count as stalled. A slow disk may keep a WAL receiver from reading for a shorter
 * time.
 */
export const MIN_STALLED_MS = 5000;

/** How long an acknowledged write probe is evidence that the primary is writable. There are two a second. */
const MAX_COMMIT_AGE_MS = 3000;

/** A voting member of the Raft group. */
export interface Voter {
  readonly id: MemberId;
  /** Whether it was in contact within an election timeout. */
  readonly isReached: boolean;
  /** Whether the writes of its Raft log wait for space. It still answers, but can neither vote nor confirm an entry. */
  readonly isDiskFull?: boolean;
}

/** The Raft group, as a node sees it. */
export interface GroupView {
  /** Whether a leader is known. */
  readonly hasLeader: boolean;
  readonly voters: readonly Voter[];
}

/** Whether clients can write. Each other kind names the first piece of evidence that is missing, or that says no. */
export type Writability =
  | { readonly kind: "no_majority" | "electing" | "upgrading" | "no_usable_data" | "choosing" }
  | { readonly kind: "no_database"; readonly bootstrapNode: MemberId | null }
  | {
    readonly kind:
      | "writable"
      | "promoting"
      | "awaits_standby"
      | "unheard"
      | "no_commits"
      | "not_serving"
      | "closed"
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
    const isEmpty = state.members.keys().map((id) => currentReport(observations, id))
      .every((report) => report?.state === "failed" && report.position === null);
    return { kind: isEmpty ? "no_usable_data" : "choosing" };
  }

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

/** Whether the voters that are reached would be a quorum without some members. */
export function hasVoterQuorum(
  voters: readonly Voter[],
  without: readonly MemberId[],
): boolean {
  const remaining = voters.filter(({ id, isReached }) => isReached && !without.includes(id));
  return remaining.length > voters.length / 2;
}

/** The standbys of the sync rule that stream from the primary. Their own reports count if it responds to no query. */
export function confirmingStandbys(state: ClusterState, observations: Observations): MemberId[] {
  const primary = currentReport(observations, primaryId(state))?.primary;
  if (!primary) return [];
  const ids = newestRule(state)?.standbys.map(({ id }) => id) ?? [];
  if (primary.isUnresponsive) return ids.filter((id) => currentReport(observations, id)?.following?.streaming);
  return ids.filter((id) => primary.standbys.some(({ copy, streaming }) => streaming && copy.id === id));
}

/** The members that can't connect to a standby that streams. */
export function cutOffFrom(observations: Observations, id: MemberId): MemberId[] {
  if (!isStreaming(observations, id)) return [];
  return [...observations].flatMap(([from, { agent, report }]) =>
    agent === "alive" && report?.unreachable?.includes(id) ? from : []
  ).sort((a, b) => a - b);
}

/**
 * Says why the primary misses a standby which reports that it streams from there; null if it does not. A frozen WAL
 * receiver keeps its status, so only the primary notices it. Behind a standby, it shows by WAL that does not arrive.
 */
export function whyUnconfirmed(observations: Observations, id: MemberId): "catches_up" | "stalled" | null {
  const { state, following, position } = observations.get(id)?.report ?? {};
  if (state !== "streaming" || !following) return null;
  const upstream = observations.get(following.upstream);
  if (upstream?.agent !== "alive" || !upstream.report) return null;
  if (upstream.report.state === "streaming") {
    const isBehind = (upstream.report.position?.lsn ?? 0) > (position?.lsn ?? Infinity);
    return isBehind && following.silentMs >= MIN_STALLED_MS ? "stalled" : null;
  }

  const absent = upstream.report.primary?.absent.find((standby) => standby.id === id);
  if (!absent || absent.ms < MIN_ABSENT_MS) return null;
  // The last report of a frozen node still says that WAL arrives.
  const silentMs = Math.max(following.silentMs, observations.get(id)?.silentMs ?? 0);
  return silentMs < MIN_ABSENT_MS ? "catches_up" : "stalled";
}

/** Whether a standby says that it streams, and its upstream does not contradict. */
export function isStreaming(observations: Observations, id: MemberId): boolean {
  return currentReport(observations, id)?.state === "streaming" && whyUnconfirmed(observations, id) === null;
}

/** How many database nodes the primary's site has. */
export function countLocalMembers({ members }: Pick<ClusterState, "members">): number {
  return [...members.values()].filter(({ isRemote }) => !isRemote).length;
}
