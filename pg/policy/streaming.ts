/**
 * Determines which standbys really stream. A standby's own report is not enough, because a frozen WAL receiver keeps
 * its status. So it is compared with the report of its upstream.
 *
 * @module
 */
import { type ClusterState, type MemberId, newestRule, primaryId } from "../cluster/mod.ts";
import { currentReport, type Observations } from "./decision.ts";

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

/** Whether a standby says that it streams, and its upstream does not contradict. */
export function isStreaming(observations: Observations, id: MemberId): boolean {
  return currentReport(observations, id)?.state === "streaming" && whyUnconfirmed(observations, id) === null;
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
