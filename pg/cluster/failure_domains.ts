/**
 * Failure domains. Zones are close together, so commits can wait for a standby in another one (R45). Sites are far
 * apart: only the primary's site confirms commits, and the nodes of the others are remote (R46).
 *
 * @module
 */
import type { SyncRule } from "./epoch.ts";
import type { MemberId } from "./identifiers.ts";
import { type DatabaseNode, DEFAULT_SITE, type Locality } from "./members.ts";
import { representsSite } from "./permissions.ts";
import { countedMembers, newestRule, requiredStandbyCount } from "./rules.ts";
import { type ClusterState, newestConfig, newestGrant, patchMember } from "./state.ts";

/** A node's site, or the default site if it names none. */
export function siteOf(node: Locality | undefined): string {
  return node?.site ?? DEFAULT_SITE;
}

/**
 * The primary's site; null before there is a database.
 *
 * The newest sync rule decides. The rule of a primary that fails before it accepts clients is dropped (R1), so a failed
 * switch of site returns to the former site. A major upgrade clears all rules, and the last appointed primary then
 * decides.
 */
export function activeSite(state: ClusterState): string | null {
  const newestPrimary = newestRule(state)?.primary ?? newestGrant(state)?.winner;
  if (!newestPrimary) return null;
  const primary = state.members.get(newestPrimary.id);
  return primary ? siteOf(primary) : null;
}

/** Marks the members outside `site` as remote, except read replicas. Returns the same object if nothing changes. */
export function withActiveSite(state: ClusterState, site: string | null): ClusterState {
  if (site === null) return state;
  let next = state;
  for (const member of state.members.values()) {
    const wasRemote = member.isRemote === true;
    const isRemote = siteOf(member) !== site && representsSite(member);
    if (isRemote && !wasRemote) {
      next = patchMember(next, member.id, { ...member, isRemote });
    } else if (!isRemote && wasRemote) {
      // All nodes of the new site that have data count at once, so that its first sync rule has the full quorum.
      const hasData = member.incarnation !== null;
      const local = { ...member, counted: member.counted || hasData };
      delete local.isRemote;
      next = patchMember(next, member.id, local);
    }
  }
  return next;
}

/** Ranks how close two nodes are: 2 in the same zone, 1 in the same site, and 0 otherwise. */
export function nearness(a: Locality | undefined, b: Locality | undefined): number {
  if (siteOf(a) !== siteOf(b)) return 0;
  const isSameZone = a?.zone !== undefined && a.zone === b?.zone;
  return isSameZone ? 2 : 1;
}

/** The distinct zones of some nodes, sorted. */
export function zonesOf(nodes: readonly Locality[]): string[] {
  const zones = nodes.map(({ zone }) => zone).filter((zone) => typeof zone === "string");
  return [...new Set(zones)].sort();
}

/** Whether two nodes are known to be in different zones. A node without a zone may be in any. */
export function isInOtherZone(a: Locality | undefined, b: Locality | undefined): boolean {
  return a?.zone !== undefined && b?.zone !== undefined && a.zone !== b.zone;
}

/** Whether every acknowledged commit must be in two zones. */
export function mustSurviveZone(state: ClusterState): boolean {
  return state.mode !== "off" && newestConfig(state)?.cluster.survive === "zone";
}

/** A primary's possible synchronous standbys, in its own zone and in others. */
export interface ZoneSides {
  readonly inside: readonly DatabaseNode[];
  readonly outside: readonly DatabaseNode[];
}

/**
 * Splits a primary's standbys by zone, if its sync rule must depend on zones (R45). Returns null if the ordinary quorum
 * rule applies: zones do not matter, that rule survives the loss of any zone, or there is only one.
 */
export function zoneSidesOf(state: ClusterState, primary: MemberId): ZoneSides | null {
  if (!mustSurviveZone(state)) return null;
  const counted = countedMembers(state);
  const primaryMember = state.members.get(primary);
  const required = requiredStandbyCount(state);
  // After the loss of a zone, the others must supply a primary and `required` standbys.
  const survivesZoneOf = (lost: DatabaseNode): boolean =>
    counted.filter((member) => isInOtherZone(lost, member)).length > required;
  if (counted.every(survivesZoneOf)) return null;

  const standbys = counted.filter(({ id }) => id !== primary);
  const inside = standbys.filter((member) => !isInOtherZone(primaryMember, member));
  const outside = standbys.filter((member) => isInOtherZone(primaryMember, member));
  return outside.length === 0 ? null : { inside, outside };
}

/** Whether every commit that a rule acknowledges is in two zones. */
export function spansZones({ members }: ClusterState, { primary, standbys, required }: SyncRule): boolean {
  // That holds if the standbys that may share the primary's zone are too few to confirm a commit alone.
  const inside = standbys.filter(({ id }) => !isInOtherZone(members.get(primary.id), members.get(id)));
  return inside.length < required;
}

/**
 * Whether commits may be in one zone only, although `survive` asks for two. An older rule counts until its retirement.
 */
export function isInOneZone(state: ClusterState): boolean {
  return mustSurviveZone(state) && state.rules.some((rule) => !spansZones(state, rule));
}
