/**
 * Predicts whether an automatic failover will end the present outage, and when. It is for display: the deadlines and
 * conditions are those of `primary_failure.ts`, which alone decides.
 *
 * The Raft leader decides from its own observations. A follower's are different if a link has failed, so it predicts
 * only as far as the leader's report shows that both reach the same nodes.
 *
 * @module
 */
import {
  type ClusterState,
  currentPrimary,
  type DataDirId,
  type EpochEndReason,
  type MemberId,
  newestRule,
  starvedMs,
  takesPartInFailover,
} from "../../cluster/mod.ts";
import { currentReport, type Decision, type PolicyInput, type PrimaryAssessment } from "../decision.ts";
import { yieldsForFullDisk } from "../local/disk_space.ts";
import { assessPrimary, unreachedMs } from "../primary_failure.ts";
import { confirmingStandbys } from "../streaming.ts";
import { assessReplacement, couldCoverWithout, successorsOf } from "../successors.ts";
import type { GroupView } from "../voters.ts";
import { countLocalMembers } from "./writability.ts";

/** After this many election timeouts, the leader has reported whether it has lost the primary too. */
const REPORTED_TIMEOUTS = 3;

/** Why no failover will start. */
export type NoFailoverReason =
  | "paused"
  /** The reachable nodes may lack acknowledged commits. */
  | "uncovered"
  | "no_successor"
  /** An earlier failover did not help (R49). */
  | "others_failed"
  /** The primary's agent was stopped on purpose (R8). */
  | "away"
  /** The node that asks has lost the primary, but the leader has not. */
  | "reached_by_others"
  /** The primary will commit without its only standby instead (R6). */
  | "degrades"
  /** The fault is none for which a primary is replaced. */
  | "not_failed";

/** What the leader is going to do about the primary. */
export type FailoverOutlook =
  | { readonly kind: "starting" }
  /** It starts after this time, unless the primary recovers. */
  | { readonly kind: "due"; readonly inMs: number }
  /** It starts after this time if the standbys still cannot reach the primary. */
  | { readonly kind: "due_unless_reconnected"; readonly inMs: number }
  /** It has started, and the nodes that have sealed may lack acknowledged commits. */
  | { readonly kind: "blocked" }
  /** The node that asks reaches the primary, but the leader does not. Only the leader knows its deadline. */
  | { readonly kind: "leader_cut_off" }
  | { readonly kind: "none"; readonly why: NoFailoverReason };

/** The Raft group as the node that asks sees it. */
interface Viewpoint extends Pick<GroupView, "voters" | "localId"> {
  /** 0 if no leader is known. */
  readonly leaderId: MemberId;
}

/**
 * Returns the outlook; null if there is nothing to add, as while a change of primary makes progress.
 *
 * @param decision What `decide()` returns for the same state and input.
 */
export function predictFailover(
  state: ClusterState,
  input: PolicyInput,
  decision: Decision,
  group: Viewpoint,
): FailoverOutlook | null {
  // Without a leader there is no failover, and this node's state may be outdated.
  if (group.leaderId === 0) return null;
  const { phase } = state;
  if (phase.kind === "sealing" && phase.attempt.kind === "automatic") {
    if (state.paused) return none("paused");
    return decision.findings.some(({ kind }) => kind === "uncovered" || kind === "wal_lost")
      ? { kind: "blocked" }
      : null;
  }

  const primary = currentPrimary(state);
  if (phase.kind !== "open" || !primary || countLocalMembers(state) < 2) return null;
  // The primary is restarted in its place, which is no failover.
  if (decision.command?.type === "attempt" && decision.command.attempt.kind === "restart") return null;
  if (state.paused) return none("paused");
  const outlook = outlookOf(state, primary, input, assessPrimary(state, input));
  return group.leaderId === group.localId ? outlook : reconcileWithLeader(outlook, state, primary, input, group);
}

/** Corrects or withholds a follower's own outlook where the leader reaches other nodes than it does. */
function reconcileWithLeader(
  outlook: FailoverOutlook | null,
  { members }: ClusterState,
  primary: DataDirId,
  input: PolicyInput,
  group: Viewpoint,
): FailoverOutlook | null {
  const leaderReport = currentReport(input.observations, group.leaderId);
  // A witness sends no reports.
  if (!leaderReport) return null;
  const isReachedByLeader = (id: MemberId): boolean => !leaderReport.unreachedNodes?.includes(id);
  const isReporting = (id: MemberId): boolean => currentReport(input.observations, id) !== null;

  if (isReporting(primary.id) && !isReachedByLeader(primary.id)) return { kind: "leader_cut_off" };
  if (isReachedByLeader(primary.id) && isCutOffFrom(primary, input, group)) return none("reached_by_others");

  // A standby that only the leader reaches may be the one that makes a failover possible.
  const missesStandby = members.values().some((member) =>
    member.id !== primary.id && takesPartInFailover(member) && isReachedByLeader(member.id) && !isReporting(member.id)
  );
  return outlook?.kind === "none" && missesStandby ? null : outlook;
}

function none(why: NoFailoverReason): FailoverOutlook {
  return { kind: "none", why };
}

/** Whether this node's link to the primary has been down for so long that the leader's report would show the same. */
function isCutOffFrom({ id }: DataDirId, { observations, settings }: PolicyInput, { voters }: Viewpoint): boolean {
  const silentMs = observations.get(id)?.silentMs ?? 0;
  // An agent that is connected but stalled is equally silent to all nodes.
  const isConnected = voters.some((voter) => voter.id === id && voter.isReached);
  return !isConnected && silentMs >= REPORTED_TIMEOUTS * settings.staleMs;
}

function outlookOf(
  state: ClusterState,
  primary: DataDirId,
  input: PolicyInput,
  assessment: PrimaryAssessment,
): FailoverOutlook | null {
  if (assessment.kind === "lost") return { kind: "starting" };
  if (assessment.kind === "fine") return predictForRunningPrimary(state, primary, input);

  const { settings, observations } = input;
  switch (assessment.why) {
    case "unreported":
      return null;
    case "no_standby":
      return none("no_successor");
    case "too_early":
      // The policy checks these only when the time is up.
      if (!couldCoverWithout(state, primary, observations)) return none("uncovered");
      if (successorsOf(state, primary, input).length === 0) return none("no_successor");
      if (state.members.get(primary.id)?.away) return none("away");
      return { kind: "due", inMs: settings.failoverMs - assessment.silentMs };
    case "flows":
    case "unseen":
      return { kind: "due", inMs: settings.agentGraceMs - (observations.get(primary.id)?.absentMs ?? 0) };
    default:
      return none(assessment.why);
  }
}

/** The primary's agent reports no failure yet, but perhaps a fault that becomes one after `failover_timeout`. */
function predictForRunningPrimary(state: ClusterState, primary: DataDirId, input: PolicyInput): FailoverOutlook {
  const fault = findPendingFault(state, primary, input);
  if (!fault) return none("not_failed");
  const isCutOff = fault.reason === "unreachable";
  if (isCutOff && state.mode === "quorum" && countLocalMembers(state) === 2) return none("degrades");

  // The detail only describes a failure, and does not affect the result.
  const loss = { kind: "lost", reason: fault.reason, detail: { kind: "stopped" } } as const;
  if (assessReplacement(state, primary, input, loss).kind !== "lost") return none("no_successor");
  return { kind: isCutOff ? "due_unless_reconnected" : "due", inMs: fault.remainingMs };
}

/** The fault that is running into its timeout (R9, R40); null if there is none. */
function findPendingFault(
  state: ClusterState,
  primary: DataDirId,
  input: PolicyInput,
): { readonly reason: EpochEndReason; readonly remainingMs: number } | null {
  const { observations, settings: { failoverMs } } = input;
  const { report, sinceCommitMs = 0 } = observations.get(primary.id) ?? {};
  if (report?.hasSystemError) return { reason: "system_error", remainingMs: failoverMs - (report.systemErrorMs ?? 0) };

  // The next system check will report this.
  const isStreamingWithSpace = (id: MemberId): boolean => {
    const standby = currentReport(observations, id);
    return standby?.state === "streaming" && standby.hasRoom === true;
  };
  if (report?.primary?.isDiskFull && yieldsForFullDisk(state, 0, isStreamingWithSpace)) {
    return { reason: "disk_full", remainingMs: failoverMs };
  }

  const timeoutMs = failoverMs + starvedMs(report?.cpuWaitMs);
  if (report?.primary?.isStalled) return { reason: "postmaster_hung", remainingMs: timeoutMs - sinceCommitMs };
  const cutOffMs = unreachedMs(state, primary, input);
  if (cutOffMs > 0) return { reason: "unreachable", remainingMs: timeoutMs - cutOffMs };

  // The standbys blame the primary only after they have tried to reconnect, but the silence before that counts too.
  const areCommitsWaiting = confirmingStandbys(state, observations).length < (newestRule(state)?.required ?? 0);
  const mayBeCutOff = areCommitsWaiting && sinceCommitMs < timeoutMs;
  return mayBeCutOff ? { reason: "unreachable", remainingMs: timeoutMs - sinceCommitMs } : null;
}
