/**
 * Checks the zone and site of a node that joins, and chooses its Raft role.
 *
 * A site is a location, such as a region, and zones are the failure domains within it. Only the primary's site votes.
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
  const needsZone = mustSurviveZone(ha.state()) && joiningRole(ha, place) === "voter" && !place.zone;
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
