import {
  type ClusterState,
  countedMembers,
  currentPrimary,
  isInOtherZone,
  isRuleChanging,
  type MemberId,
  newestConfig,
  type Place,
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

/** Why a layout can't survive the loss of each zone even when all is up, with the smallest change; null if it can. */
export function whyUnfitForZones(state: ClusterState, voters: readonly PlacedNode[]): string | null {
  if (state.mode === "off") return "synchronous_mode is off. Set it to quorum or strict";
  const counted = countedMembers(state);
  const unplaced = [
    ...new Set([...voters, ...counted].filter(({ zone }) => !zone).map(({ id, name }) => name ?? `node ${id}`)),
  ];
  if (unplaced.length > 0) {
    return `the zone of ${unplaced.join(", ")} is not known. Set zone in [node] there, and restart pgraft`;
  }
  const able = zonesOf(counted.filter(({ tags }) => !tags.nofailover));
  if (able.length < 2) {
    return "fewer than two zones have a member that confirms commits and may become the primary. Add a data member in another zone";
  }
  const sizes = zonesOf(voters).map((zone) => ({ zone, size: voters.filter((one) => one.zone === zone).length }));
  const [largest] = sizes.sort((a, b) => b.size - a.size);
  const missing = 2 * (largest?.size ?? 0) + 1 - voters.length;
  if (!largest || missing <= 0) return null;
  const witnesses = missing === 1 ? "a witness" : `${missing} witnesses`;
  return `zone ${largest.zone} has ${largest.size} of the ${voters.length} votes. Add ${witnesses} in a further zone`;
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
    !zone || state.paused || isRuleChanging(state) || state.members.get(currentPrimary(state)?.id ?? 0)?.zone === zone
  ) return [];
  return countedMembers(state).filter((one) =>
    one.zone === zone && isEligible(one) && isStreaming(observations, one.id) &&
    cutOffFrom(observations, one.id).length === 0
  )
    .sort((a, b) => b.tags.failoverPriority - a.tags.failoverPriority).map(({ id }) => id);
}
