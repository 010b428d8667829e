/**
 * The nodes' failure domains. Zones divide a site, and with `survive=zone` the cluster must tolerate the loss of any
 * one. Only nodes in the primary's site vote; those in other sites are Raft learners. This file refuses changes and
 * joins that would break these rules, and describes the layout for the API.
 *
 * @module
 */
import {
  activeSite,
  type ClusterState,
  DEFAULT_SITE,
  isInOneZone,
  type Locality,
  type MemberId,
  mustSurviveZone,
  newestConfig,
  siteOf,
  zonesOf,
} from "../../../pg/cluster/mod.ts";
import type { PlacedNode } from "../../../pg/policy/mod.ts";
import { Problem } from "../../platform/http/problem.ts";
import { whyUnfitForZones } from "../checks/topology.ts";
import type { Ha } from "../ha.ts";
import type { LayoutJson, ServiceJson } from "../schemas.ts";
import { evidenceOf, placeOf, voterOf } from "./evidence.ts";
import { describeZones } from "./service.ts";

/**
 * Lists the Raft members with their failure domains. A voter that has not registered yet counts for the primary's site,
 * and such a learner is left out.
 */
export function placedNodes(ha: Ha): PlacedNode[] {
  return ha.node.status().members.flatMap((member) => {
    const isVoter = member.role !== "learner";
    let place = placeOf(ha, member.id);
    if (!place && isVoter) place = { site: activeSite(ha.state()) ?? undefined };
    return place ? [{ ...place, ...voterOf(ha, member), name: ha.node.nameOf(member.id), isVoter }] : [];
  });
}

function votersOf(ha: Ha): PlacedNode[] {
  return placedNodes(ha).filter(({ isVoter }) => isVoter);
}

function whyUnfit(ha: Ha, state: ClusterState, leaving?: MemberId): string | null {
  if (newestConfig(state)?.cluster.survive !== "zone") return null;
  return whyUnfitForZones(state, votersOf(ha).filter(({ id }) => id !== leaving));
}

/** Refuses a change that would violate `survive=zone`. If it is violated already, any change is allowed, for repair. */
export function refuseUnfitLayout(ha: Ha, next: ClusterState, leaving?: MemberId): void {
  const why = whyUnfit(ha, next, leaving);
  if (why === null || whyUnfit(ha, ha.state()) !== null) return;
  throw new Problem("conflict", `The cluster would not survive the loss of a zone, as survive=zone asks: ${why}`);
}

export function refuseUnfitRemoval(ha: Ha, id: MemberId): void {
  const members = new Map(ha.state().members);
  members.delete(id);
  refuseUnfitLayout(ha, { ...ha.state(), members }, id);
}

/** Returns the Raft role of a new node: it votes only in the primary's site. */
export function joiningRole(ha: Ha, place: Locality = {}): "voter" | "learner" {
  const primarySite = activeSite(ha.state());
  return primarySite === null || primarySite === siteOf(place) ? "voter" : "learner";
}

/** Returns why a node may not join with its zone and site; null if it may. `id` is the node that it may replace. */
export function whyMisplaced(ha: Ha, id: MemberId, place: Locality = {}): string | null {
  const member = ha.state().members.get(id);
  if (member && siteOf(member) !== siteOf(place)) {
    return `${ha.node.nameOf(id)} is in site ${siteOf(member)}: ${howToSet("site")}, or remove the member first`;
  }

  const former = placeOf(ha, id);
  const nodes = placedNodes(ha);
  const needsSite = former ? siteOf(former) !== DEFAULT_SITE : nodes.some((node) => siteOf(node) !== DEFAULT_SITE);
  if (needsSite && !place.site) {
    return `The cluster names its sites (${sitesOf(nodes).join(", ")}), so this node needs one: ${howToSet("site")}`;
  }

  const needsZone = mustSurviveZone(ha.state()) && joiningRole(ha, place) === "voter" && !place.zone;
  return needsZone ? `The cluster has survive=zone, so this node needs a zone: ${howToSet("zone")}` : null;
}

function howToSet(key: keyof Locality): string {
  return `give pgraft init --node-${key} NAME, or set ${key} in [node] of a node that is set up and restart it`;
}

/**
 * Returns the zone and site of a node that redeems a join token. The defaults are those of the node that it replaces.
 *
 * @throws {Problem} If the node would be refused when it starts, or lacks a zone in a site that has zones.
 */
export function locateJoiningNode(ha: Ha, replacedId = 0, requested: Locality = {}): Locality {
  const former = placeOf(ha, replacedId);
  // Each site has zones of its own.
  const inherits = former !== undefined && (requested.site ?? siteOf(former)) === siteOf(former);
  const place = inherits ? { ...former, ...requested } : requested;
  const blocker = whyMisplaced(ha, replacedId, place);
  if (blocker !== null) throw new Problem("conflict", `${blocker}. The token stays valid`);

  const zones = zonesOf(placedNodes(ha).filter((node) => siteOf(node) === siteOf(place)));
  if (place.zone || inherits || zones.length === 0) return place;

  const why = `The cluster names its zones (${zones.join(", ")}), so this node needs one`;
  throw new Problem("conflict", `${why}: give --node-zone NAME. The token stays valid`);
}

function sitesOf(places: readonly Locality[]): string[] {
  return [...new Set(places.map(siteOf))].sort();
}

/** What the cluster survives, and its sites. Undefined for a cluster without zones and with one site. */
export function layoutToJson(ha: Ha, service: ServiceJson | null): LayoutJson | undefined {
  const state = ha.state();
  const nodes = placedNodes(ha);
  const voters = votersOf(ha);
  const names = sitesOf(nodes);
  const { survive = "node" } = newestConfig(state)?.cluster ?? {};
  const hasZones = survive === "zone" || zonesOf(voters).length > 0;
  if (activeSite(state) === null || (!hasZones && names.length < 2)) return undefined;

  const zones = service?.writable
    ? describeZones(evidenceOf(ha), voters)
    : { survives: false, text: "Does not survive the loss of every zone: it is not writable now" };
  return {
    survive,
    zones: hasZones ? { ...zones, degraded: isInOneZone(state) } : null,
    sites: names.map((name) => {
      const siteNodes = nodes.filter((node) => siteOf(node) === name);
      const active = name === activeSite(state);
      // A site is as current as its most advanced standby.
      const lags = active ? [0] : siteNodes.flatMap(({ id }) => ha.reports.behindMs(id) ?? []);
      return {
        name,
        active,
        members: siteNodes.map(({ id }) => id),
        behind_seconds: lags.length === 0 ? null : Math.ceil(Math.min(...lags) / 1000),
      };
    }),
  };
}
