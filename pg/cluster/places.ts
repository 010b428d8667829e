import { newestConfig } from "./apply_config.ts";
import { countedMembers, newestGrant, newestRule, requiredStandbyCount } from "./rules.ts";
import {
  type ClusterState,
  type DataMember,
  DEFAULT_SITE,
  type MemberId,
  patchMember,
  type Place,
  type SyncRule,
} from "./state.ts";

export function siteOf(place: Place | undefined): string {
  return place?.site ?? DEFAULT_SITE;
}

/**
 * The primary's site; null before there is a database. An attempt retires the rule of an epoch that never opened (R1),
 * so a switch of site that fails before its barrier returns to the former site.
 */
export function activeSite(state: ClusterState): string | null {
  const primary = state.members.get((newestRule(state)?.primary ?? newestGrant(state)?.winner)?.id ?? 0);
  return primary ? siteOf(primary) : null;
}

/** Returns the state as it is with the primary in a site (R46). */
export function withActiveSite(state: ClusterState, site: string | null): ClusterState {
  if (site === null) return state;
  let next = state;
  for (const member of state.members.values()) {
    if (Boolean(member.isRemote) === (siteOf(member) !== site)) continue;
    const { isRemote, ...rest } = member;
    // All copies of the new site count at once, so that its first sync rule has the full k.
    next = patchMember(
      next,
      member.id,
      isRemote ? { ...rest, counted: rest.counted || rest.incarnation !== null } : { ...rest, isRemote: true },
    );
  }
  return next;
}

/** 2 in the same zone, 1 in the same site, else 0. */
export function nearness(a: Place | undefined, b: Place | undefined): number {
  if (siteOf(a) !== siteOf(b)) return 0;
  return a?.zone !== undefined && a.zone === b?.zone ? 2 : 1;
}

export function zonesOf(places: readonly Place[]): string[] {
  return [...new Set(places.flatMap(({ zone }) => zone ?? []))].sort();
}

/** A node without a zone may be in any. */
export function isInOtherZone(a: Place | undefined, b: Place | undefined): boolean {
  return a?.zone !== undefined && b?.zone !== undefined && a.zone !== b.zone;
}

export function mustSurviveZone(state: ClusterState): boolean {
  return state.mode !== "off" && newestConfig(state)?.cluster.survive === "zone";
}

/** A primary's possible synchronous standbys, in its own zone and in others. */
export interface ZoneSides {
  readonly inside: readonly DataMember[];
  readonly outside: readonly DataMember[];
}

/** Null if the majority rule applies: no zone has to be survived, that rule survives each, or there is only one (R45). */
export function zoneSidesOf(state: ClusterState, primary: MemberId): ZoneSides | null {
  if (!mustSurviveZone(state)) return null;
  const counted = countedMembers(state);
  const own = state.members.get(primary);
  const required = requiredStandbyCount(state);
  if (counted.every((lost) => counted.filter((one) => isInOtherZone(lost, one)).length > required)) return null;
  const { inside = [], outside = [] } = Object.groupBy(
    counted.filter(({ id }) => id !== primary),
    (one) => isInOtherZone(own, one) ? "outside" : "inside",
  );
  return outside.length === 0 ? null : { inside, outside };
}

/** Whether every commit that a rule acknowledges is in two zones. */
export function spansZones({ members }: ClusterState, { primary, standbys, required }: SyncRule): boolean {
  return standbys.filter(({ id }) => !isInOtherZone(members.get(primary.id), members.get(id))).length < required;
}

/** Whether commits may be in one zone only, although `survive` asks for two. An older rule counts until its retirement. */
export function isInOneZone(state: ClusterState): boolean {
  return mustSurviveZone(state) && state.rules.some((rule) => !spansZones(state, rule));
}
