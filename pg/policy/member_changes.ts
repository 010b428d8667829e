import { type ClusterState, copyOf, currentPrimary, type MemberId, newestRule } from "../cluster/mod.ts";
import type { AgentReport } from "./report.ts";

/**
 * Says why a new node may not take a member's place; null if it may. The member's disk may only be unmounted, and have
 * the only copy of some commits (R34).
 *
 * @param report What the primary's agent has sent since the node asked; null for nothing. The phase alone proves
 * nothing: it stays open for a while after the primary's death, and for good if no standby can take over.
 */
export function whyIrreplaceable(state: ClusterState, id: MemberId, report: AgentReport | null): string | null {
  if (state.members.get(id)?.leaving) {
    return `Node ${id} is being removed: let pgraft ctl nodes remove finish, then try again`;
  }
  if (copyOf(state, id) === null) return null;
  if (currentPrimary(state)?.id === id) {
    return `Node ${id} is the primary: run pgraft ctl switchover and stop it, or if it is down, wait for the failover`;
  }
  if (isOpenPrimary(state, report) || awaitsStandby(state, report)) return null;
  return `No primary is open, and the cluster may need the data of node ${id}: pgraft ctl explain says what to do first`;
}

/** Whether a report shows the current primary open and well. */
export function isOpenPrimary({ phase }: ClusterState, report: AgentReport | null): boolean {
  return phase.kind === "open" && report?.primary?.epoch === phase.epoch && report.primary.open && !report.lost;
}

/** Whether the winner is promoted and too few standbys stream for its barrier. It would never open first (R21). */
function awaitsStandby(state: ClusterState, report: AgentReport | null): boolean {
  const { phase } = state;
  if (phase.kind !== "granted" || report?.primary?.epoch !== phase.epoch || report.lost) return false;
  return report.primary.standbys.filter(({ streaming }) => streaming).length < (newestRule(state)?.required ?? 0);
}
