import {
  type ClusterState,
  countedMembers,
  isInOtherZone,
  isRuleChanging,
  type MemberId,
  newestConfig,
  type Place,
  primaryId,
  zonesOf,
} from "../cluster/mod.ts";
import { isEligible } from "./choose_winner.ts";
import type { Observations } from "./report.ts";
import { cutOffFrom, isStreaming, type Voter } from "./service.ts";
import { type Obstacle, whyLossStops } from "./survival.ts";

/** A member of the Raft group, with or without PostgreSQL. */
export interface PlacedNode extends Place, Voter {
  readonly name?: string;
  readonly isVoter: boolean;
}

/** The first zone whose loss would stop writes now, and why; null if there is none. */
export function whyZoneLossStops(
  state: ClusterState,
  observations: Observations,
  voters: readonly PlacedNode[],
): { readonly zone: string; readonly obstacle: Obstacle } | null {
  const nodes = [...voters, ...state.members.values().filter(({ isRemote }) => !isRemote)];
  for (const zone of zonesOf([...voters, ...countedMembers(state)])) {
    const lost = nodes.filter((one) => !isInOtherZone({ zone }, one)).map(({ id }) => id);
    const obstacle = whyLossStops(state, observations, voters, lost);
    if (obstacle) return { zone, obstacle };
  }
  return null;
}

/** The standbys of the preferred zone that could get the primary back; none if it is there, or must stay. */
export function preferredSuccessors(state: ClusterState, observations: Observations): MemberId[] {
  const zone = newestConfig(state)?.cluster.preferredZone;
  if (
    !zone || state.paused || isRuleChanging(state) || state.members.get(primaryId(state))?.zone === zone
  ) return [];
  return countedMembers(state).filter((one) =>
    one.zone === zone && isEligible(one) && isStreaming(observations, one.id) &&
    cutOffFrom(observations, one.id).length === 0
  )
    .sort((a, b) => b.tags.failoverPriority - a.tags.failoverPriority).map(({ id }) => id);
}
