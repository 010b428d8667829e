/**
 * How often the leader evaluates the failover policy: rarely in a healthy cluster, and often while a deadline may
 * expire.
 *
 * @module
 */
import type { ClusterPhase, DatabaseNode, MemberId } from "../../pg/cluster/mod.ts";
import type { Observation } from "../../pg/policy/mod.ts";

/** The leader's poll interval in a healthy cluster. Reports wake it earlier. */
export const POLICY_IDLE_POLL_MS = 500;
/** The poll interval while the primary changes or a report is overdue. */
export const POLICY_FAST_POLL_MS = 25;
/** The poll interval once that condition has lasted for {@linkcode FAST_POLL_DURATION_MS}. */
export const POLICY_SLOW_POLL_MS = 100;
/** Agents report more often than this. */
const REPORT_OVERDUE_MS = 600;
/** How long the fastest polling lasts. */
const FAST_POLL_DURATION_MS = 3000;

/** The part of the replicated state that determines the poll interval. */
interface PolicyPollState {
  readonly phase: ClusterPhase;
  readonly members: ReadonlyMap<MemberId, Pick<DatabaseNode, "away">>;
}

/**
 * Returns the leader's next poll interval. Only polling detects that reports have stopped, and any delay lengthens a
 * failover.
 *
 * @param phaseMs How long the cluster has been in its current phase.
 */
export function policyPollIntervalMs(
  { phase, members }: PolicyPollState,
  observations: ReadonlyMap<MemberId, Pick<Observation, "silentMs">>,
  phaseMs: number,
): number {
  const hasStablePrimary = phase.kind === "open" && !phase.switchover;
  if (!hasStablePrimary) return intervalAfter(phaseMs);

  let intervalMs = POLICY_IDLE_POLL_MS;
  for (const [id, member] of members) {
    // A node that has announced its shutdown is not expected to report.
    if (member.away) continue;
    intervalMs = Math.min(intervalMs, intervalForMember(observations.get(id)));
  }
  return intervalMs;
}

function intervalForMember(observation: Pick<Observation, "silentMs"> | undefined): number {
  // A node that was never observed is treated like one that has long been silent.
  if (!observation) return POLICY_SLOW_POLL_MS;
  return observation.silentMs >= REPORT_OVERDUE_MS ? intervalAfter(observation.silentMs) : POLICY_IDLE_POLL_MS;
}

/** Polls quickly when a disturbance begins, and backs off if it persists. */
function intervalAfter(elapsedMs: number): number {
  return elapsedMs < FAST_POLL_DURATION_MS ? POLICY_FAST_POLL_MS : POLICY_SLOW_POLL_MS;
}
