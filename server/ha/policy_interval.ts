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
/** The poll interval while an epoch starts or a report is overdue. */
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

/** Returns the leader's next poll interval. Only polling detects silence, and any delay lengthens a failover. */
export function policyPollIntervalMs(
  { phase, members }: PolicyPollState,
  observations: ReadonlyMap<MemberId, Pick<Observation, "silentMs">>,
  phaseMs: number,
): number {
  if (phase.kind !== "open" || phase.switchover) {
    return phaseMs < FAST_POLL_DURATION_MS ? POLICY_FAST_POLL_MS : POLICY_SLOW_POLL_MS;
  }

  const overdueMs = [...members]
    .filter(([, { away }]) => !away)
    .map(([id]) => observations.get(id)?.silentMs ?? Infinity)
    .filter((silentMs) => silentMs >= REPORT_OVERDUE_MS);
  if (overdueMs.length === 0) return POLICY_IDLE_POLL_MS;
  return Math.min(...overdueMs) < FAST_POLL_DURATION_MS ? POLICY_FAST_POLL_MS : POLICY_SLOW_POLL_MS;
}
