/**
 * The nodes' failure domains. Zones divide a site, and with `survive=zone` the cluster must tolerate the loss of any
 * one. Only nodes in the primary's site vote; those in other sites are Raft learners. This file refuses changes that
 * would break these rules, and describes the layout for the API.
 *
 * @module
 */
import {
  activeSite,
  type ClusterState,
  isInOneZone,
  type Locality,
  type MemberId,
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
import { describeZones } from "./fault_tolerance.ts";

/**
 * Lists the Raft members with their failure domains. A voter that has not registered yet counts for the primary's site,
 * and such a learner is left out.
 */
export function placedNodes(ha: Ha): PlacedNode[] {
  const nodes: PlacedNode[] = [];
  for (const member of ha.node.status().members) {
    const isVoter = member.role !== "learner";
    let place = placeOf(ha, member.id);
    if (!place && isVoter) place = { site: activeSite(ha.state()) ?? undefined };
    if (place) nodes.push({ ...place, ...voterOf(ha, member), name: ha.node.nameOf(member.id), isVoter });
  }
  return nodes;
}

function votersOf(ha: Ha): PlacedNode[] {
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
export function sitesOf(places: readonly Locality[]): string[] {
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
