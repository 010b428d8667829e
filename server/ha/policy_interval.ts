/**
 * How often the leader evaluates the failover policy: rarely in a healthy cluster, and often while a deadline may
 * expire.
 *
 * @module
 */
import type { ClusterPhase, DatabaseNode, MemberId } from "../../pg/cluster/mod.ts";
import type { Observation } from "../../pg/policy/mod.ts";

/** The leader's poll interval in a healthy cluster. A report with a significant change wakes it earlier. */
export const POLICY_IDLE_POLL_MS = 500;
/** The poll interval while the primary changes or a report is overdue. Any report then wakes the leader earlier. */
export const POLICY_FAST_POLL_MS = 100;
/** Agents report more often than this. */
const REPORT_OVERDUE_MS = 600;

/** The part of the replicated state that determines the poll interval. */
interface PolicyPollState {
  readonly phase: ClusterPhase;
  readonly members: ReadonlyMap<MemberId, Pick<DatabaseNode, "away">>;
}

/** Returns the leader's poll interval. Only polling detects that reports have stopped. */
export function policyPollIntervalMs(
  { phase, members }: PolicyPollState,
  observations: ReadonlyMap<MemberId, Pick<Observation, "silentMs">>,
): number {
  const hasStablePrimary = phase.kind === "open" && !phase.switchover;
  if (!hasStablePrimary) return POLICY_FAST_POLL_MS;

  for (const [id, member] of members) {
    const silentMs = observations.get(id)?.silentMs ?? Infinity;
    // A node that has announced its shutdown is not expected to report.
    if (!member.away && silentMs >= REPORT_OVERDUE_MS) return POLICY_FAST_POLL_MS;
  }
  return POLICY_IDLE_POLL_MS;
}
