/**
 * Determines which standbys really stream. A standby's own report is not enough, because a frozen WAL receiver keeps
 * its status. So it is compared with the report of its upstream.
 *
 * @module
 */
import { type ClusterState, type MemberId, newestRule, primaryId } from "../cluster/mod.ts";
import { currentReport, type Observations } from "./decision.ts";
import type { AgentReport } from "./report/agent_report.ts";

/**
 * How long the primary must list a standby as not streaming before that overrides the standby's own report. A shorter
 * absence may only mean that the standby's report is the newer one.
 */
const MIN_ABSENT_MS = 1000;
/**
 * How long a stream must be idle to count as stalled. A slow disk may keep a WAL receiver from reading for a shorter
 * time.
 */
export const MIN_STALLED_MS = 5000;

/** Whether a standby says that it streams, and its upstream does not contradict. */
export function isStreaming(observations: Observations, id: MemberId): boolean {
  return currentReport(observations, id)?.state === "streaming" && whyUnconfirmed(observations, id) === null;
}

/** Whether a node does not stream, but usually would within seconds, as after a restart or a change of primary. */
export function isAboutToStream({ state, role }: AgentReport): boolean {
  return role !== "primary" && (state === "running" || state === "starting" || state === "sealed");
}

/**
 * Checks a standby's claim to be streaming against the report of its upstream. If they disagree, the result is
 * `catches_up` while WAL still arrives, and `stalled` otherwise.
 *
 * Null means only that there is no contradiction, which includes a standby that makes no such claim and an upstream
 * that does not report. Use {@linkcode isStreaming} to ask whether a standby streams.
 */
export function whyUnconfirmed(observations: Observations, id: MemberId): "catches_up" | "stalled" | null {
  const observation = observations.get(id);
  if (!observation?.report) return null;
  const { state, following, position } = observation.report;
  if (state !== "streaming" || !following) return null;
  const upstream = observations.get(following.upstream);
  if (upstream?.agent !== "alive" || !upstream.report) return null;

  // A cascading upstream does not report on its standbys. The stream has stalled if the upstream has more WAL, and yet
  // nothing arrives.
  if (upstream.report.state === "streaming") {
    if (!position || !upstream.report.position) return null;
    const isBehind = upstream.report.position.lsn > position.lsn;
    return isBehind && following.silentMs >= MIN_STALLED_MS ? "stalled" : null;
  }

  // A primary lists the synchronous standbys that do not stream from it.
  const absent = upstream.report.primary?.absent.find((standby) => standby.id === id);
  if (!absent || absent.ms < MIN_ABSENT_MS) return null;
  // The last report of a frozen node still says that WAL arrives, so the report's age counts too.
  const silentMs = Math.max(following.silentMs, observation.silentMs);
  return silentMs < MIN_ABSENT_MS ? "catches_up" : "stalled";
}

/** The synchronous standbys that stream from the primary, and so can confirm its commits. */
export function confirmingStandbys(state: ClusterState, observations: Observations): MemberId[] {
  const primary = currentReport(observations, primaryId(state))?.primary;
  if (!primary) return [];
  const ids = newestRule(state)?.standbys.map(({ id }) => id) ?? [];
  // A primary that answers no query cannot list its standbys, so their own reports decide.
  if (primary.isUnresponsive) return ids.filter((id) => currentReport(observations, id)?.following?.streaming);
  return ids.filter((id) => primary.standbys.some(({ copy, streaming }) => streaming && copy.id === id));
}

/** The members that can't connect to a standby that streams. */
export function cutOffFrom(observations: Observations, id: MemberId): MemberId[] {
  if (!isStreaming(observations, id)) return [];
  return [...observations.keys()]
    .filter((other) => currentReport(observations, other)?.unreachable?.includes(id))
    .sort((a, b) => a - b);
}
