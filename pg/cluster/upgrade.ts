/**
 * Queries about the progress of an in-place major upgrade (R44), shared by the reducer, the policy and the API.
 *
 * `upgrade_state.ts` describes the stages. The *commit* is the point at which the cluster switches to the new version.
 *
 * @module
 */
import type { DataDirId } from "./identifiers.ts";
import { countsForQuorum, requiredStandbyCount } from "./rules.ts";
import type { ClusterState } from "./state.ts";
import type { Upgrade, UpgradeRequest } from "./upgrade_state.ts";

/** The expected downtime as a multiple of pg_upgrade's time. It allows for the stop, the standbys and the start. */
const PAUSE_FACTOR = 1.5;
/** How many times the new primary tries to gather the planner's statistics. */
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

/** Whether an upgrade was rolled back, and no primary has been chosen for the old version yet. */
export function isRollingBack({ upgrade, rules, flushed }: ClusterState): boolean {
  if (upgrade?.stage !== "rolled_back") return false;
  // The stage is permanent, so look for the state that the rollback leaves: no synchronous standby rules, and `flushed`
  // at the end of the old version's WAL. Choosing a primary adds a rule again.
  return rules.length === 0 && flushed?.epoch === upgrade.epoch;
}

/**
 * How many standbys must have built the new data directory before the commit. The new primary accepts clients only with
 * a quorum of synchronous standbys, and `keepsOld` holds one more back on the old version.
 */
export function standbysNeeded(state: ClusterState, { keepsOld }: UpgradeRequest): number {
  const rollbackStandbys = keepsOld ? 1 : 0;
  return requiredStandbyCount(state) + rollbackStandbys;
}

/** The standbys that have built the new data directory, and can be synchronous standbys. */
export function linkedStandbys({ members }: ClusterState, { linked, primary }: Upgrade): DataDirId[] {
  return linked.filter(({ id }) => {
    const member = members.get(id);
    return id !== primary.id && member !== undefined && countsForQuorum(member);
  });
}
