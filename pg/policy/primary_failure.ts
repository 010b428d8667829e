/**
 * The leader's failure detector: decides whether the primary is lost (R7).
 *
 * Direct evidence, such as an exited postmaster or a refused connection, counts at once. Silence counts only after
 * `failover_timeout`, or every VM pause would cause a failover. `successors.ts` then decides whether another node could
 * do better.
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
  takesPartInFailover,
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
    // The data directory is missing or different. That counts only if the agent has finished starting, and if the
    // report is recent enough: `pledge` is the oldest epoch that the agent may still follow.
    const isConclusive = report && report.pledge >= epoch && report.state !== "starting";
    if (!isConclusive) return { kind: "watch", why: "unreported" };
    return { kind: "lost", reason: "postmaster_exited", detail: { kind: "data_gone", member } };
  }
  if (isSwitchStuck(state, primary, input)) {
    return {
      kind: "lost",
      reason: "takeover_failed",
      detail: { kind: "site_switch_stuck", member },
    };
  }

  // The agent reports no failure, but the standbys may be unable to connect. A primary that is starved of CPU gets
  // longer, because the same load would starve its successor.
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
  const formerRule = bindingRules(state).at(-1);
  const formerPrimary = formerRule && state.members.get(formerRule.primary.id);
  const canReturnToFormerSite = formerPrimary?.isRemote && !formerPrimary.leaving;
  if (!canReturnToFormerSite) return false;

  const rule = newestRule(state);
  if (!rule || !newestGrant(state)?.promoted) return false;
  const streaming = rule.standbys.filter(({ id }) => isStreaming(input.observations, id));
  return streaming.length < rule.required && couldCoverWithout(state, winner, input.observations);
}

/**
 * How long the standbys that try to stream have been unable to, if commits wait for that reason; else 0. Their own
 * reports decide, because the primary may be unable to tell (R40).
 */
export function unreachedMs(state: ClusterState, primary: DataDirId, { observations }: PolicyInput): number {
  const rule = newestRule(state);
  if (!rule?.required || !newestGrant(state)?.promoted) return 0;
  const waitsMs: number[] = [];
  for (const { id } of rule.standbys) {
    const following = currentReport(observations, id)?.following;
    if (following?.upstream === primary.id && following.epoch === rule.epoch) waitsMs.push(following.unreachedMs);
  }
  waitsMs.sort((a, b) => a - b);
  // Commits have waited since the k-th best standby was cut off. One that is down proves nothing about the primary.
  return waitsMs[rule.required - 1] ?? 0;
}

/**
 * The primary's agent is down or unreachable, so the standbys' reports decide (R7 b, c). The order matters: each
 * `watch` result vetoes all the reasons for a failover below it.
 */
function assessUnreachable(
  state: ClusterState,
  primary: DataDirId,
  observation: Observation | null,
  input: PolicyInput,
): PrimaryAssessment {
  const { settings } = input;
  // A new leader may have no observation yet, and counts from the beginning of the phase.
  const silentMs = observation?.silentMs ?? input.phaseMs;
  const isGone = observation?.agent === "gone";
  const member = primary.id;
  const watch = { kind: "watch", isGone, silentMs } as const;
  const stream = streamState(state, primary, input);
  const isDown = stream.kind === "refused";

  const isMerelySilent = !isGone && !isDown;
  if (isMerelySilent && silentMs < settings.failoverMs) return { ...watch, why: "too_early" };
  // If the other nodes may lack acknowledged commits, a failover would stop writes and produce no new primary.
  if (!couldCoverWithout(state, primary, input.observations)) return { ...watch, why: "uncovered" };

  // A winner cannot open without its agent, so there are no sessions to protect.
  if (state.phase.kind === "granted") {
    return {
      kind: "lost",
      reason: isGone ? "node_down" : "node_unreachable",
      detail: { kind: "lost_before_opening", member, isGone },
    };
  }

  // PostgreSQL may still be serving clients, so leave it alone unless a standby could take over.
  if (!isDown && successorsOf(state, primary, input).length === 0) return { ...watch, why: "no_standby" };

  // The standbys confirm the failure. A healthy primary writes WAL twice a second, so its stream is never silent.
  const isSilent = stream.kind === "followed" && Math.min(silentMs, stream.silentMs) >= settings.failoverMs;
  if (isDown || isSilent) {
    return {
      kind: "lost",
      reason: isDown ? "node_down" : "node_unreachable",
      detail: { kind: "wal_stopped", member, isGone },
    };
  }

  // PostgreSQL may have outlived its agent, which gets time to restart (R7 c). An agent that has announced its
  // absence gets unlimited time.
  if (state.members.get(primary.id)?.away) return { ...watch, why: "away" };
  // If the stream has fallen silent too, the whole machine is unreachable, and its timeout is still running.
  const fellSilentTogether = stream.kind === "followed" && stream.silentMs >= silentMs - settings.staleMs;
  if (fellSilentTogether) return { ...watch, why: "too_early" };

  // Only the agent is missing. Without it the primary cannot be managed, so it is replaced after the grace period.
  const absentMs = observation?.absentMs ?? input.phaseMs;
  if (absentMs < settings.agentGraceMs) return { ...watch, why: stream.kind === "unseen" ? "unseen" : "flows" };
  return { kind: "lost", reason: "agent_down", detail: { kind: "agent_absent", member, ms: silentMs } };
}

/** What the reachable standbys see of the primary. `silentMs` is the age of its last message to any of them. */
type StreamState =
  /** Its port refuses connections, and no WAL arrives anywhere. */
  | { readonly kind: "refused"; readonly silentMs: number }
  | { readonly kind: "followed"; readonly silentMs: number }
  /** No reachable standby is configured to follow it. */
  | { readonly kind: "unseen" };

function streamState(state: ClusterState, primary: DataDirId, { observations, settings }: PolicyInput): StreamState {
  const streams: { isRefused: boolean; silentMs: number }[] = [];
  for (const [id, observation] of observations) {
    // A read replica's link must neither cause nor delay a failover (R52).
    if (!state.members.has(id) || !takesPartInFailover(state.members.get(id))) continue;
    const following = currentReport(observations, id)?.following;
    if (following?.upstream !== primary.id || following.epoch !== activeEpoch(state)) continue;
    streams.push({
      isRefused: !following.streaming && following.refused,
      // Add the age of the report itself.
      silentMs: following.silentMs + observation.silentMs,
    });
  }
  if (streams.length === 0) return { kind: "unseen" };

  // One refusal is enough: a killed container refuses connections only until its address is removed.
  const isRefused = streams.some(({ isRefused }) => isRefused);
  const isFlowing = streams.some(({ isRefused, silentMs }) => !isRefused && silentMs < settings.staleMs);
  const silentMs = Math.min(...streams.map(({ silentMs }) => silentMs));
  return { kind: isRefused && !isFlowing ? "refused" : "followed", silentMs };
}
