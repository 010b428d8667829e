/**
 * The leader's failure detector: decides whether the primary is lost (R7).
 *
 * Proof of a failure counts at once, and silence only after `failover_timeout`. `successors.ts` then decides whether
 * another node could do better.
 *
 * @module
 */
import { formatHostPort } from "../../base/mod.ts";
import {
  activeEpoch,
  bindingRules,
  type ClusterState,
  currentPrimary,
  type DataDirId,
  newestGrant,
  newestRule,
  starvedMs,
} from "../cluster/mod.ts";
import {
  currentReport,
  type Observation,
  type Observations,
  type PolicyInput,
  type PrimaryAssessment,
} from "./decision.ts";
import { isStreaming } from "./streaming.ts";
import { assessReplacement, couldCoverWithout, successorsOf } from "./successors.ts";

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
    return assessReplacement(state, primary, input, { ...failure, kind: "lost" });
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
  return assessReplacement(state, primary, input, {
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

/**
 * How long the standbys that try to stream have been unable to, if commits wait for that reason; else 0. Their own
 * reports decide, because the primary may be unable to tell (R40).
 */
function unreachedMs(state: ClusterState, primary: DataDirId, { observations }: PolicyInput): number {
  const rule = newestRule(state);
  if (!rule?.required || !newestGrant(state)?.promoted) return 0;
  const waitsMs = rule.standbys.flatMap(({ id }) => {
    const following = currentReport(observations, id)?.following;
    return following?.upstream === primary.id && following.epoch === rule.epoch ? [following.unreachedMs] : [];
  }).toSorted((a, b) => a - b);
  // Commits have waited since the k-th best standby was cut off. One that is down proves nothing about the primary.
  return waitsMs[rule.required - 1] ?? 0;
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
