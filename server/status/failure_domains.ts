/**
 * The nodes' failure domains. A site is a location, such as a region, and zones divide it. With `survive=zone` the
 * cluster must tolerate the loss of any one zone. Only nodes in the primary's site vote; the others are Raft learners.
 *
 * This file describes the layout for the API, chooses the Raft role of a joining node, and refuses changes that would
 * break these rules.
 *
 * @module
 */
import {
  activeSite,
  type ClusterState,
  DEFAULT_SITE,
  isInOneZone,
  type Locality,
  mayVote,
  type MemberId,
  mustSurviveZone,
  newestConfig,
  siteOf,
  zonesOf,
} from "../../pg/cluster/mod.ts";
import type { PlacedNode } from "../../pg/policy/mod.ts";
import type { Ha } from "../ha/ha.ts";
import { Problem } from "../platform/http/problem.ts";
import { describeZones, evidenceOf, placeOf, voterOf } from "./fault_tolerance.ts";
import { whyUnfitForZones } from "./preflight.ts";
import type { LayoutJson, ServiceJson } from "./schemas.ts";

/**
 * Lists the Raft members with their failure domains. A voter that has not registered yet counts for the primary's site,
 * and such a learner is left out. So is a read replica, unless it has yet to lose its vote.
 */
export function placedNodes(ha: Ha): PlacedNode[] {
  const nodes: PlacedNode[] = [];
  for (const member of ha.node.status().members) {
    const isVoter = member.role !== "learner";
    let place = placeOf(ha, member.id);
    if (!mayVote(place) && !isVoter) continue;
    if (!place && isVoter) place = { site: activeSite(ha.state()) ?? undefined };
    if (place) nodes.push({ ...place, ...voterOf(ha, member), name: ha.node.nameOf(member.id), isVoter });
  }
  return nodes;
}

export function votersOf(ha: Ha): PlacedNode[] {
  return placedNodes(ha).filter(({ isVoter }) => isVoter);
}

function whyZoneRuleBroken(ha: Ha, state: ClusterState, leaving?: MemberId): string | null {
  if (newestConfig(state)?.cluster.survive !== "zone") return null;
  return whyUnfitForZones(state, votersOf(ha).filter(({ id }) => id !== leaving));
}

/** Refuses a change that would violate `survive=zone`. If it is violated already, any change is allowed, for repair. */
export function refuseUnfitLayout(ha: Ha, next: ClusterState, leaving?: MemberId): void {
  const why = whyZoneRuleBroken(ha, next, leaving);
  if (why === null || whyZoneRuleBroken(ha, ha.state()) !== null) return;
  throw new Problem(
    "conflict",
    `The cluster would not survive the loss of a zone, which survive=zone requires: ${why}`,
  );
}

/** Throws if the removal of a node would violate `survive=zone`. */
export function refuseUnfitRemoval(ha: Ha, id: MemberId): void {
  const members = new Map(ha.state().members);
  members.delete(id);
  refuseUnfitLayout(ha, { ...ha.state(), members }, id);
}

/** Returns the distinct site names, sorted. */
function sitesOf(places: readonly Locality[]): string[] {
  return [...new Set(places.map(siteOf))].sort();
}

/** What the cluster survives, and its sites. Undefined for a cluster without zones and with one site. */
export function layoutToJson(ha: Ha, service: ServiceJson | null): LayoutJson | undefined {
  const state = ha.state();
  const nodes = placedNodes(ha);
  const voters = votersOf(ha);
  const names = sitesOf(nodes);
  const survive = newestConfig(state)?.cluster.survive ?? "node";
  const hasZones = survive === "zone" || zonesOf(voters).length > 0;
  const hasFailureDomains = hasZones || names.length > 1;
  if (activeSite(state) === null || !hasFailureDomains) return undefined;

  const zones = service?.writable
    ? describeZones(evidenceOf(ha), voters)
    : { survives: false, text: "Does not survive a zone failure: the cluster is not writable" };
  return {
    survive,
    zones: hasZones ? { ...zones, degraded: isInOneZone(state) } : null,
    sites: names.map((name) => {
      const siteNodes = nodes.filter((node) => siteOf(node) === name);
      const active = name === activeSite(state);
      return {
        name,
        active,
        members: siteNodes.map(({ id }) => id),
        behind_seconds: active ? 0 : siteLagSeconds(ha, siteNodes),
      };
    }),
  };
}

/** Returns the replication lag of a site, which is that of its most advanced standby; null if none is known. */
function siteLagSeconds(ha: Ha, siteNodes: readonly PlacedNode[]): number | null {
  const lagsMs = siteNodes.map(({ id }) => ha.reports.behindMs(id)).filter((lagMs) => typeof lagMs === "number");
  return lagsMs.length === 0 ? null : Math.ceil(Math.min(...lagsMs) / 1000);
}

/** Returns the Raft role of a new node: it votes only in the primary's site, and never as a read replica. */
export function joiningRole(ha: Ha, id: MemberId, place: Locality = {}): "voter" | "learner" {
  // A replacement takes over its predecessor's record, whatever its own file says.
  if (!mayVote(ha.state().members.get(id) ?? place)) return "learner";
  const primarySite = activeSite(ha.state());
  return primarySite === null || primarySite === siteOf(place) ? "voter" : "learner";
}

/** Returns why a node may not join with its zone and site; null if it may. `id` is the node that it may replace. */
export function whyMisplaced(ha: Ha, id: MemberId, place: Locality = {}): string | null {
  // A replacement cannot move a database node to another site.
  const member = ha.state().members.get(id);
  if (member && siteOf(member) !== siteOf(place)) {
    return `${ha.node.nameOf(id)} is in site ${siteOf(member)}: ${howToSet("site")}, or remove that node first`;
  }

  // Where sites are named, a node that omits its site would silently land in the default one. A known node is judged
  // by its previous site, and a new one by the sites of the others.
  const former = placeOf(ha, id);
  const nodes = placedNodes(ha);
  const needsSite = former ? siteOf(former) !== DEFAULT_SITE : nodes.some((node) => siteOf(node) !== DEFAULT_SITE);
  if (needsSite && !place.site) {
    return `The cluster uses sites (${sitesOf(nodes).join(", ")}), so this node requires a site: ${howToSet("site")}`;
  }

  // To show that a quorum survives the loss of any zone, the zone of every voter must be known.
  const needsZone = mustSurviveZone(ha.state()) && joiningRole(ha, id, place) === "voter" && !place.zone;
  return needsZone ? `The cluster has survive=zone, so this node requires a zone: ${howToSet("zone")}` : null;
}

function howToSet(key: keyof Locality): string {
  return `run pgraft init with --node-${key} NAME, or, on an initialized node, set ${key} in [node] and restart pgraft`;
}

/**
 * Returns the zone and site of a node that redeems a join token. The defaults are those of the node that it replaces.
 *
 * @param replacedId The node that is replaced; 0, which no node has, for an additional node.
 * @throws {Problem} If the node would be refused when it starts, or lacks a zone in a site that has zones.
 */
export function locateJoiningNode(ha: Ha, replacedId = 0, requested: Locality = {}): Locality {
  const former = placeOf(ha, replacedId);
  // Zones belong to a site, so the defaults apply only if the site stays the same.
  const inherits = former !== undefined && (requested.site ?? siteOf(former)) === siteOf(former);
  const place = inherits ? { ...former, ...requested } : requested;
  const blocker = whyMisplaced(ha, replacedId, place);
  if (blocker !== null) throw new Problem("conflict", `${blocker}. The join token is still valid`);

  const zones = zonesOf(placedNodes(ha).filter((node) => siteOf(node) === siteOf(place)));
  // A replacement may lack a zone if its predecessor did.
  const mustNameZone = zones.length > 0 && !inherits;
  if (place.zone || !mustNameZone) return place;

  const why = `The cluster uses zones (${zones.join(", ")}), so this node requires a zone`;
  throw new Problem("conflict", `${why}: specify --node-zone NAME. The join token is still valid`);
}
