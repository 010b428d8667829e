/**
 * Checks the zone and site of a node that joins, and chooses its Raft role. layout.ts explains zones and sites.
 *
 * @module
 */
import {
  activeSite,
  DEFAULT_SITE,
  type Locality,
  type MemberId,
  mustSurviveZone,
  siteOf,
  zonesOf,
} from "../../../pg/cluster/mod.ts";
import { Problem } from "../../platform/http/problem.ts";
import type { Ha } from "../ha.ts";
import { placeOf } from "./evidence.ts";
import { placedNodes, sitesOf } from "./layout.ts";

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
