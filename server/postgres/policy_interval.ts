import type {
  ClusterPhase,
  DataMember,
  MemberId,
} from "../../pg/cluster/mod.ts";
import type { Observation } from "../../pg/policy/mod.ts";

/** The leader's poll interval in a healthy cluster. Reports wake it earlier. */
export const POLICY_IDLE_POLL_MS = 500;
/** The poll interval while an epoch starts or a report is overdue. */
export const POLICY_FAST_POLL_MS = 25;
/** The poll interval once that condition has lasted for {@linkcode ALERT_MS}. */
export const POLICY_SLOW_POLL_MS = 100;
/** Agents report more often than this. */
const REPORT_OVERDUE_MS = 600;
/** How long the fastest polling lasts. */
const ALERT_MS = 3000;

/** The part of the replicated state that determines the poll interval. */
export interface PolicyPollState {
  readonly phase: ClusterPhase;
  readonly members: ReadonlyMap<MemberId, Pick<DataMember, "away">>;
}

/**
 * Returns the leader's next poll interval. Only polling detects silence, and any delay lengthens a failover.
 *
 * @param state The replicated state.
 * @param observations What is known of the members.
 * @param phaseMs For how long the phase has lasted.
 * @returns The interval in milliseconds.
 */
export function policyPollIntervalMs(
  { phase, members }: PolicyPollState,
  observations: ReadonlyMap<MemberId, Pick<Observation, "silentMs">>,
  phaseMs: number,
): number {
  if (phase.kind !== "open" || phase.handover) {
    return phaseMs < ALERT_MS ? POLICY_FAST_POLL_MS : POLICY_SLOW_POLL_MS;
  }
  const unheardMs = [...members]
    .filter(([, { away }]) => !away)
    .map(([id]) => observations.get(id)?.silentMs ?? Infinity)
    .filter((silentMs) => silentMs >= REPORT_OVERDUE_MS);
  if (unheardMs.length === 0) return POLICY_IDLE_POLL_MS;
  return Math.min(...unheardMs) < ALERT_MS
    ? POLICY_FAST_POLL_MS
    : POLICY_SLOW_POLL_MS;
}
