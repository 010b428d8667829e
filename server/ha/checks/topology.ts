/**
 * Preflight checks for failure domains: whether the primary can move to another site, and whether the nodes are
 * distributed so that the cluster can survive the loss of a zone.
 *
 * A site is a location, such as a region, and zones divide it. The active site is that of the primary. The "counted"
 * members are those that take part in synchronous replication.
 *
 * @module
 */
import type { Result } from "../../../base/mod.ts";
import {
  activeSite,
  type ClusterState,
  countedMembers,
  type MemberId,
  mustSurviveZone,
  nameOf,
  primaryId,
  siteOf,
  withActiveSite,
  zonesOf,
} from "../../../pg/cluster/mod.ts";
import { isEligible, MAX_SITE_LAG_BYTES, type Observations, type PlacedNode } from "../../../pg/policy/mod.ts";
import { whyNotSettled } from "./settled.ts";

/** Chooses the node that becomes the primary in a site switch, or returns why the switch cannot start. */
export function chooseSiteTarget(
  state: ClusterState,
  observations: Observations,
  nodes: readonly PlacedNode[],
  site: string,
): Result<MemberId> {
  const reason = whyNoSiteSwitch(state, observations, nodes, site);
  if (reason !== null) return { ok: false, reason };

  const eligible = countedMembers(withActiveSite(state, site)).filter(isEligible).map(({ id }) => id);
  const primary = primaryId(state);
  // Prefer a standby that streams directly from the primary: a clean shutdown sends its last WAL only to those
  // (T25 in docs/internals/rules.md).
  const direct = eligible.find((id) => observations.get(id)?.report?.following?.upstream === primary);
  const value = direct ?? eligible[0];
  return value === undefined
    ? { ok: false, reason: `No node in site ${site} can be promoted; check the node tags` }
    : { ok: true, value };
}

function whyNoSiteSwitch(
  state: ClusterState,
  observations: Observations,
  nodes: readonly PlacedNode[],
  site: string,
): string | null {
  const siteNodes = nodes.filter((node) => siteOf(node) === site);
  if (siteNodes.length === 0) {
    return `Site ${site} does not exist. Available sites: ${[...new Set(nodes.map(siteOf))].join(" and ")}`;
  }
  if (site === activeSite(state)) return `The primary is already in site ${site}`;
  if (state.paused) return "Failover is paused; run pgraft ctl failover resume first";

  const missing = siteNodes.find(({ isReached }) => !isReached);
  if (missing) return `${nameOf(state, missing.id)} in site ${site} is unreachable; start or remove the node`;

  const primary = primaryId(state);
  // Only the primary and the target site must be healthy: a failure in the active site may be the reason to leave it.
  const members = new Map([...state.members].filter(([id, node]) => id === primary || siteOf(node) === site));
  const unsettled = whyNotSettled({ ...state, members }, observations, null);
  if (unsettled !== null) return unsettled;

  const after = withActiveSite(state, site);
  const counted = countedMembers(after);
  // The target needs a primary and a synchronous standby, unless the active site has no such standby either.
  const minimumMembers = Math.min(2, countedMembers(state).length);
  if (counted.length < minimumMembers) {
    return `Site ${site} would have no synchronous standby; add a database node there first`;
  }
  const unfit = mustSurviveZone(state) ? whyUnfitForZones(after, siteNodes) : null;
  if (unfit !== null) return `Site ${site} would not survive the loss of a zone: ${unfit}, or set survive=node`;

  // All of these nodes have reported, as checked above. A report without an LSN counts as the start of the WAL.
  const replayLsnOf = (id: MemberId): number => observations.get(id)?.report?.replayLsn ?? 0;
  const behind = counted.find(({ id }) => replayLsnOf(primary) - replayLsnOf(id) > MAX_SITE_LAG_BYTES);
  return behind
    ? `${nameOf(state, behind.id)} in site ${site} is more than 16 MB behind the primary; wait for it to catch up`
    : null;
}

/**
 * Returns why the layout could not survive the loss of some zone even with all nodes up, and the fix; null if it can.
 */
export function whyUnfitForZones(state: ClusterState, voters: readonly PlacedNode[]): string | null {
  if (state.mode === "off") return "synchronous_mode is off. Set it to quorum or strict";

  const counted = countedMembers(state);
  const unplaced = [
    ...new Set([...voters, ...counted].filter(({ zone }) => !zone).map(({ id, name }) => name ?? `node ${id}`)),
  ];
  if (unplaced.length > 0) {
    return `the zone of ${unplaced.join(", ")} is unknown. Set zone in [node] there and restart pgraft`;
  }

  const eligibleZones = zonesOf(counted.filter(({ tags }) => !tags.nofailover));
  if (eligibleZones.length < 2) {
    return "fewer than two zones have a node that can be a synchronous standby and can be promoted. " +
      "Add a database node in another zone";
  }

  // The voters outside the largest zone must outnumber it to form a quorum. Zones of 2 and 1 need 2 more voters.
  const sizes = zonesOf(voters).map((zone) => ({ zone, size: voters.filter((node) => node.zone === zone).length }));
  const [largest] = sizes.sort((a, b) => b.size - a.size);
  if (!largest) return null;
  const votersOutside = voters.length - largest.size;
  const missing = largest.size + 1 - votersOutside;
  if (missing <= 0) return null;

  const witnesses = missing === 1 ? "a witness" : `${missing} witnesses`;
  return `zone ${largest.zone} has ${largest.size} of the ${voters.length} votes. ` +
    `Add ${witnesses} in an additional zone`;
}
