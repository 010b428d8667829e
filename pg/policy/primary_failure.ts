/**
 * The leader's failure detector: decides whether the primary is lost (R7).
 *
 * Proof of a failure counts at once, and silence only after `failover_timeout`. A failover terminates every session, so
 * a primary that is still alive is replaced only if another node can do better (R39, R49).
 *
 * @module
 */
import { formatHostPort } from "../../base/mod.ts";
import {
  activeEpoch,
  bindingRules,
  type ClusterState,
  currentPrimary,
  type DatabaseNode,
  type DataDirId,
  dataDirIdOf,
  type EpochEndReason,
  isSameDataDir,
  type MemberId,
  newestGrant,
  newestRule,
  type SealedAt,
  starvedMs,
  uncoveredRules,
} from "../cluster/mod.ts";
import { failuresSinceOpening, isEligible } from "./choose_winner.ts";
import {
  currentReport,
  type Observation,
  type Observations,
  type PolicyInput,
  type PrimaryAssessment,
} from "./decision.ts";
import type { PrimaryFailure } from "./report/agent_report.ts";
import { isStreaming } from "./availability/writability.ts";

/** The failures in which the primary's machine and its PostgreSQL are alive. */
const ALIVE_REASONS: readonly EpochEndReason[] = ["postmaster_hung", "system_error", "unreachable", "disk_full"];

/** How often one node is replaced for the same failure before it stays, whatever the others could do (R49). */
const MAX_FAILED_TAKEOVERS = 3;

/** Assesses the data directory that is or is becoming the primary (R7). */
export function assessPrimary(state: ClusterState, input: PolicyInput): PrimaryAssessment {
  const primary = currentPrimary(state);
  if (!primary) return { kind: "fine" };
  const observation = input.observations.get(primary.id);
  if (observation?.agent === "alive" && observation.silentMs < input.settings.failoverMs) {
    return assessAlive(state, primary, observation, input);
  }
  return assessUnreachable(state, primary, observation ?? null, input);
}

/**
 * The time since the last evidence that a commit could succeed. The evidence may be
 * from an earlier primary, so the downtime includes takeovers that have failed.
 */
export function downtimeMs(observations: Observations): number {
  const sinceCommitMs = Math.min(...observations.values().map((observation) => observation.sinceCommitMs));
  return sinceCommitMs === Infinity ? 0 : sinceCommitMs;
}

/** The primary's agent is alive, so its report decides (R7 a). */
function assessAlive(
  state: ClusterState,
  primary: DataDirId,
  { report }: Observation,
  input: PolicyInput,
): PrimaryAssessment {
  const epoch = activeEpoch(state);
  // Check this before the incarnation: an agent with a wiped data directory reports none, but knows that its epoch is
  // over.
  if (report?.failure?.epoch === epoch) {
    const { failure } = report;
    return unlessIrreplaceable(state, primary, input, { ...failure, kind: "lost" });
  }

  const member = primary.id;
  if (report?.incarnation !== primary.incarnation) {
    // A report from before the grant proves nothing.
    return report && report.pledge >= epoch && report.state !== "starting"
      ? { kind: "lost", reason: "postmaster_gone", detail: { kind: "data_gone", member } }
      : { kind: "watch", why: "unreported" };
  }
  if (isSwitchStuck(state, primary, input)) {
    return {
      kind: "lost",
      reason: "takeover_failed",
      detail: { kind: "site_switch_stuck", member },
    };
  }

  const lostMs = unreachedMs(state, primary, input);
  if (lostMs < input.settings.failoverMs + starvedMs(report.cpuWaitMs)) return { kind: "fine" };
  const { host = "", port = 0 } = state.members.get(member) ?? {};
  // If its own agent gets no answer either, the network is not to blame.
  const isHung = report.primary?.isUnresponsive ?? false;
  return unlessIrreplaceable(state, primary, input, {
    kind: "lost",
    reason: isHung ? "postmaster_hung" : "unreachable",
    detail: { kind: isHung ? "hung" : "unreached", member, address: formatHostPort({ host, port }), ms: lostMs },
  });
}

/** Whether a winner waits in vain for the standbys of its site, while the former site could continue (R47). */
function isSwitchStuck(state: ClusterState, winner: DataDirId, input: PolicyInput): boolean {
  if (state.phase.kind !== "granted" || input.phaseMs < input.settings.siteSwitchMs) return false;
  const former = state.members.get(bindingRules(state).at(-1)?.primary.id ?? 0);
  const rule = newestRule(state);
  if (!rule || !former?.isRemote || former.leaving || !newestGrant(state)?.promoted) return false;
  return rule.standbys.filter(({ id }) => isStreaming(input.observations, id)).length < rule.required &&
    couldCoverWithout(state, winner, input.observations);
}

/** The standbys that could be promoted now. */
function successorsOf(state: ClusterState, primary: DataDirId, { observations }: PolicyInput): DatabaseNode[] {
  return [...state.members.values()].filter((member) => {
    const report = currentReport(observations, member.id);
    if (member.id === primary.id || !isEligible(member) || report?.role !== "standby") return false;
    return report.position !== null && !report.isKept;
  });
}

/** Returns `loss`, unless the primary is alive and no other node could do better (R39). */
function unlessIrreplaceable(
  state: ClusterState,
  primary: DataDirId,
  input: PolicyInput,
  loss: Extract<PrimaryAssessment, { kind: "lost" }>,
): PrimaryAssessment {
  const successors = successorsOf(state, primary, input).filter(({ id }) => {
    const hasSystemError = input.observations.get(id)?.report?.hasSystemError;
    // A standby that has not been checked yet may share the primary's error (R9).
    return loss.reason === "system_error" ? hasSystemError === false : !hasSystemError;
  });
  const hasSuccessor = successors.length > 0;
  if (isFailoverFutile(state, primary, successors, input, loss)) {
    return { kind: "watch", why: "others_failed", failure: loss };
  }

  const stays: PrimaryAssessment = { kind: "watch", why: "no_successor", failure: loss };
  // Such a winner still seals, and so covers the rules for its successor.
  if (loss.reason === "open_failed") return hasSuccessor ? loss : stays;
  if (!ALIVE_REASONS.includes(loss.reason)) return loss;
  // In mode off the primary's agent, which is alive, covers the rule by sealing (R30).
  const canCover = state.mode === "off" || couldCoverWithout(state, primary, input.observations);
  return hasSuccessor && canCover ? loss : stays;
}

/**
 * Whether the failure follows the data, so that another failover would not help: since the last opening, all possible
 * successors have failed in the same way, or the epoch keeps returning to this node (R49).
 */
function isFailoverFutile(
  state: ClusterState,
  primary: DataDirId,
  successors: readonly DatabaseNode[],
  { observations }: PolicyInput,
  failure: PrimaryFailure,
): boolean {
  if (failure.reason !== "open_failed" && failure.reason !== "unreachable") return false;
  const similar = failuresSinceOpening(state).filter(({ reason, cause }) =>
    reason === failure.reason && cause === failure.cause
  );
  const failuresOf = (id: MemberId): number => similar.filter(({ from }) => from === id).length;
  const haveAllFailed = successors.length > 0 && successors.every(({ id }) => failuresOf(id) > 0);

  // It may have won again only because the untried nodes could not cover the rules yet, so it yields when they can.
  // A node in crash recovery does not count: it would seal too late, and use up the attempts.
  const untried = observations.entries().filter(([id, { report }]) =>
    report?.role === "standby" && failuresOf(id) === 0
  );

  // A promoted winner does not yield again, because that would discard an operator's repair.
  const mayYield = !newestGrant(state)?.promoted && couldCoverWithout(state, primary, new Map(untried));
  const isExhausted = failuresOf(primary.id) >= (mayYield ? MAX_FAILED_TAKEOVERS : 1);
  return isExhausted || haveAllFailed;
}

/**
 * How long the standbys that try to stream have been unable to, if commits wait for that reason; else 0. Their own
 * reports decide, because the primary may be unable to tell (R40).
 */
function unreachedMs(state: ClusterState, primary: DataDirId, { observations }: PolicyInput): number {
  const rule = newestRule(state);
  if (!rule?.required || !newestGrant(state)?.promoted) return 0;
  const times = rule.standbys.flatMap(({ id }) => {
    const following = currentReport(observations, id)?.following;
    return following?.upstream === primary.id && following.epoch === rule.epoch ? [following.unreachedMs] : [];
  }).toSorted((a, b) => a - b);
  // Commits have waited since the k-th best standby was cut off. One that is down proves nothing about the primary.
  return times[rule.required - 1] ?? 0;
}

/**
 * The primary's agent is down or unreachable, so the standbys' reports decide (R7 b, c). Proof that PostgreSQL is down
 * counts at once. Silence counts after `failover_timeout`, and only if a standby could take over.
 */
function assessUnreachable(
  state: ClusterState,
  primary: DataDirId,
  observation: Observation | null,
  input: PolicyInput,
): PrimaryAssessment {
  const { settings } = input;
  const silentMs = observation?.silentMs ?? input.phaseMs;
  const isGone = observation?.agent === "gone";
  const member = primary.id;
  const watch = { kind: "watch", isGone, silentMs } as const;
  const stream = streamState(state, primary, input);
  const isDown = stream.kind === "refused";
  if (!isGone && !isDown && silentMs < settings.failoverMs) return { ...watch, why: "too_early" };
  if (!couldCoverWithout(state, primary, input.observations)) return { ...watch, why: "uncovered" };

  // A winner cannot open without its agent, so there are no sessions to protect.
  if (state.phase.kind === "granted") {
    return {
      kind: "lost",
      reason: isGone ? "node_gone" : "node_silent",
      detail: { kind: "lost_before_opening", member, isGone },
    };
  }
  if (!isDown && successorsOf(state, primary, input).length === 0) return { ...watch, why: "no_standby" };

  const isSilent = stream.kind === "followed" && Math.min(silentMs, stream.silentMs) >= settings.failoverMs;
  if (isDown || isSilent) {
    return {
      kind: "lost",
      reason: isDown ? "node_gone" : "node_silent",
      detail: { kind: "wal_stopped", member, isGone },
    };
  }

  // PostgreSQL may have outlived its agent, which gets time to restart (R7 c).
  if (state.members.get(primary.id)?.away) return { ...watch, why: "away" };
  // If the stream has fallen silent too, the whole machine is unreachable, and its timeout is still running.
  if (stream.kind === "followed" && stream.silentMs >= silentMs - settings.staleMs) {
    return { ...watch, why: "too_early" };
  }

  const absentMs = observation?.absentMs ?? input.phaseMs;
  if (absentMs < settings.agentGraceMs) return { ...watch, why: stream.kind === "unseen" ? "unseen" : "flows" };
  return { kind: "lost", reason: "agent_gone", detail: { kind: "agent_absent", member, ms: silentMs } };
}

/** What the reachable standbys see of the primary. `silentMs` is the age of its last message to any of them. */
type StreamState =
  /** Its port refuses connections, and no WAL arrives anywhere. */
  | { readonly kind: "refused"; readonly silentMs: number }
  | { readonly kind: "followed"; readonly silentMs: number }
  /** No reachable standby is configured to follow it. */
  | { readonly kind: "unseen" };

function streamState(state: ClusterState, primary: DataDirId, { observations, settings }: PolicyInput): StreamState {
  const streams = [...observations].flatMap(([id, observation]) => {
    const following = state.members.has(id) ? currentReport(observations, id)?.following : null;
    if (following?.upstream !== primary.id || following.epoch !== activeEpoch(state)) return [];
    return {
      isRefused: !following.streaming && following.refused,
      silentMs: following.silentMs + observation.silentMs,
    };
  });
  if (streams.length === 0) return { kind: "unseen" };

  // One refusal is enough: a killed container refuses connections only until its address is removed.
  const isRefused = streams.some(({ isRefused }) => isRefused);
  const isFlowing = streams.some(({ isRefused, silentMs }) => !isRefused && silentMs < settings.staleMs);
  const silentMs = Math.min(...streams.map(({ silentMs }) => silentMs));
  return { kind: isRefused && !isFlowing ? "refused" : "followed", silentMs };
}

/**
 * Whether the live members could cover every sync rule without the primary. If they cannot, as with k = 0, an attempt
 * would stop writes and produce no new primary (R6).
 */
function couldCoverWithout(state: ClusterState, primary: DataDirId, observations: Observations): boolean {
  const copies: SealedAt[] = [];
  for (const { id } of state.members.values()) {
    const report = currentReport(observations, id);
    const copy = dataDirIdOf(state, id);
    if (!copy || isSameDataDir(copy, primary) || report?.incarnation !== copy.incarnation) continue;
    const { position, followed } = report;
    if (position !== null) copies.push({ ...copy, position });
    else if (followed !== undefined) copies.push({ ...copy, position, followed });
  }
  if (copies.every(({ position }) => position === null)) return false;
  const binding = { ...state, rules: bindingRules(state) };
  return uncoveredRules(binding, copies).length === 0;
}
