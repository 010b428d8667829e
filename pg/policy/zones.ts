import {
  type ClusterState,
  copyOf,
  countedMembers,
  currentPrimary,
  isInOtherZone,
  isRuleChanging,
  type MemberId,
  mustSurviveZone,
  nameOf,
  newestConfig,
  type Place,
  requiredStandbyCount,
  uncoveredRules,
  zoneSidesOf,
  zonesOf,
} from "../cluster/mod.ts";
import { isEligible } from "./choose_winner.ts";
import type { Observations } from "./report.ts";
import { isStreaming, whyUnreachable } from "./service.ts";

/** A member of the Raft group, with or without PostgreSQL. */
export interface PlacedNode extends Place {
  readonly id: MemberId;
  readonly name?: string;
  readonly isVoter: boolean;
  readonly isReached: boolean;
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

/** Why writes would not go on, with every acknowledged commit, if some zone were lost now; null if they would. */
export function whyZoneLossStops(
  state: ClusterState,
  observations: Observations,
  voters: readonly PlacedNode[],
): string | null {
  const reasons = zonesOf([...voters, ...countedMembers(state)]).flatMap((zone) => {
    const why = whyLossStops(state, observations, voters, { zone });
    return why === null ? [] : [`without zone ${zone}, ${why}`];
  });
  return whyUnfitForZones(state, voters) ?? reasons[0] ?? null;
}

function whyLossStops(
  state: ClusterState,
  observations: Observations,
  voters: readonly PlacedNode[],
  lost: Place,
): string | null {
  const primary = state.members.get(currentPrimary(state)?.id ?? 0);
  if (state.paused) return "nothing would be done during the pause. Run pgraft ctl resume";
  const votes = voters.filter((one) => one.isReached && isInOtherZone(lost, one)).length;
  if (2 * votes <= voters.length) return "no majority would be left. Bring the missing nodes back";
  const outside = countedMembers(state).filter((one) => isInOtherZone(lost, one));
  const left = outside.filter((one) => one === primary || isStreaming(observations, one.id));
  const mayLead = left.filter((one) => isInOtherZone(lost, primary) ? one === primary : isEligible(one));
  const advice = left.length < outside.length
    ? "Bring the missing nodes back"
    : !mustSurviveZone(state)
    ? "Run pgraft ctl config set survive=zone"
    : "Add a data member in a third zone, or choose synchronous_mode quorum";
  if (mayLead.length === 0) return "no member could be the primary. See pgraft ctl explain";
  const closed = mayLead.find(({ id }) => observations.get(id)?.report?.loginsRefused !== undefined);
  if (closed) return `no client could log in on ${nameOf(state, closed.id)}. See pgraft ctl explain`;
  const [unreachable] = mayLead.flatMap(({ id }) => whyUnreachable(state, observations, id) ?? []);
  if (unreachable) return unreachable;
  const mayDegrade = state.mode === "quorum";
  const canCommit = mayLead.every(({ id }) => {
    const sides = zoneSidesOf(state, id);
    if (!sides) return left.length > requiredStandbyCount(state) || mayDegrade && countedMembers(state).length === 2;
    return zonesOf(left).length > 1 || mayDegrade && (left.length > 1 || sides.inside.length === 0);
  });
  if (!canCommit) return `commits would wait for a standby. ${advice}`;
  const sealed = left.flatMap(({ id }) => copyOf(state, id) ?? []).map((copy) => ({
    ...copy,
    position: observations.get(copy.id)?.report?.position ?? null,
  }));
  return uncoveredRules(state, sealed).length > 0
    ? "acknowledged commits could be missing. Wait until all standbys have caught up"
    : null;
}

/** The standbys of the preferred zone that could get the primary back; none if it is there, or must stay. */
export function preferredSuccessors(state: ClusterState, observations: Observations): MemberId[] {
  const zone = newestConfig(state)?.cluster.preferredZone;
  if (
    !zone || state.paused || isRuleChanging(state) || state.members.get(currentPrimary(state)?.id ?? 0)?.zone === zone
  ) return [];
  return countedMembers(state).filter((one) =>
    one.zone === zone && isEligible(one) && isStreaming(observations, one.id) &&
    !whyUnreachable(state, observations, one.id)
  )
    .sort((a, b) => b.tags.failoverPriority - a.tags.failoverPriority).map(({ id }) => id);
}
