/**
 * Queries about the progress of an in-place major upgrade (R44), shared by the reducer, the policy and the API.
 *
 * @module
 */
import type { DataDirId } from "./identifiers.ts";
import { countsForQuorum, requiredStandbyCount } from "./rules.ts";
import type { ClusterState } from "./state.ts";
import type { Upgrade, UpgradeRequest } from "./upgrade_state.ts";

/** The expected downtime as a multiple of pg_upgrade's time. It allows for the stop, the standbys and the start. */
const PAUSE_FACTOR = 1.5;
/** How often the new primary tries to gather the planner's statistics. */
export const MAX_ANALYSES = 3;

/** The upgrade that has not ended; null for none. */
export function activeUpgrade({ upgrade }: ClusterState): Upgrade | null {
  if (!upgrade) return null;
  const isActive = isUncommitted(upgrade) || upgrade.stage === "committed" || upgrade.stage === "open";
  return isActive ? upgrade : null;
}

/** Whether any failure still brings the old version back. */
export function isUncommitted({ stage }: Upgrade): boolean {
  return stage === "preparing" || stage === "holding" || stage === "paused";
}

/** How long clients will wait; null before the rehearsal. */
export function expectedPauseMs({ rehearsalMs }: Upgrade): number | null {
  return rehearsalMs === null ? null : Math.round(PAUSE_FACTOR * rehearsalMs);
}

/** Whether the new primary still has to gather the planner's statistics, and has a try left. */
export function awaitsAnalysis({ stage, isAnalyzed, failedAnalyses }: Upgrade): boolean {
  return stage === "open" && !isAnalyzed && failedAnalyses < MAX_ANALYSES;
}

/** Whether an upgrade was rolled back, and the old version has not opened since. A rollback clears the sync rules. */
export function isRollingBack({ upgrade, rules, flushed }: ClusterState): boolean {
  return upgrade?.stage === "rolled_back" && rules.length === 0 && flushed?.epoch === upgrade.epoch;
}

/** How many standbys must hold the new directory before the commit, so that the new primary can pass its barrier. */
export function standbysNeeded(state: ClusterState, { keepsOld }: UpgradeRequest): number {
  const rollbackStandbys = keepsOld ? 1 : 0;
  return requiredStandbyCount(state) + rollbackStandbys;
}

/** The linked standbys that can confirm commits. */
export function linkedStandbys({ members }: ClusterState, { linked, primary }: Upgrade): DataDirId[] {
  return linked.filter(({ id }) => {
    const member = members.get(id);
    return id !== primary.id && member !== undefined && countsForQuorum(member);
  });
}
