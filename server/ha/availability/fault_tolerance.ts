/**
 * Describes which failures a writable cluster would survive, and why it would not survive others.
 *
 * @module
 */
import { type ClusterState, type MemberId, mustSurviveZone } from "../../../pg/cluster/mod.ts";
import {
  countLocalMembers,
  currentReport,
  cutOffFrom,
  type FailoverBlocker,
  isEligible,
  isStreaming,
  type Observations,
  type PlacedNode,
  whyZoneLossStops,
} from "../../../pg/policy/mod.ts";
import { whyUnfitForZones } from "../checks/topology.ts";
import type { Evidence } from "./evidence.ts";

/**
 * Describes the cluster's fault tolerance, in a sentence without a period.
 *
 * @param code The service code; see `SERVICE_CODES` in outage.ts.
 * @param spareNodes How many nodes may fail without stopping writes.
 */
export function describeSpareNodes(code: string, spareNodes: number): string {
  if (code === "protection_unknown") return "Fault tolerance is unknown";
  if (spareNodes === 0) return "Writes may stop if a node is lost";
  return `Survives the loss of ${spareNodes === 1 ? "one node" : `${spareNodes} nodes`}`;
}

/**
 * Describes a fault that the agents' probes miss, but that rules out a claim of fault tolerance. A failover needs new
 * TLS connections, and may promote a node that cannot open a database. Returns null if there is no such fault.
 */
export function describeFailoverRisk({ state, observations, nameOf, expiredMember }: Evidence): string | null {
  if (expiredMember !== undefined) return `a certificate of ${nameOf(expiredMember)} has expired`;

  const member = state.members.values().find(({ id, isRemote }) =>
    !isRemote && currentReport(observations, id)?.hasFailedDatabase
  );
  return member ? `a database cannot be opened on ${nameOf(member.id)}` : null;
}

/** Says which members can't connect to a standby that streams; null if all can. */
export function whyUnreachable(
  { observations, nameOf }: Pick<Evidence, "observations" | "nameOf">,
  id: MemberId,
): string | null {
  const from = cutOffFrom(observations, id).map(nameOf).join(", ");
  if (from === "") return null;
  return `${from} cannot connect to PostgreSQL on ${nameOf(id)}, and could not replicate from it after a failover`;
}

/** Describes why the loss of a node or zone would stop writes. */
export function describeObstacle(obstacle: FailoverBlocker, evidence: Evidence): string {
  const { nameOf } = evidence;
  switch (obstacle.kind) {
    case "no_quorum":
      return "the quorum would be lost";
    case "paused":
      return "failover is paused";
    case "no_successor":
      return "no standby could be promoted";
    case "uncovered":
      return "acknowledged commits could be missing";
    case "commits_wait":
      return "commits would wait for a synchronous standby";
    case "disk_full":
      return `${nameOf(obstacle.member)} could not vote, because its disk is full`;
    case "cut_off":
      return `${nameOf(obstacle.member)} cannot reach ${obstacle.from.map(nameOf).join(", ")}, ` +
        "and would have no quorum";
    case "agent_refused":
      return obstacle.detail;
    case "logins_refused":
      return `no client could log in on ${nameOf(obstacle.member)}`;
    case "unreachable":
    case "unknown":
      return whyUnreachable(evidence, obstacle.member) ??
        `PostgreSQL on ${nameOf(obstacle.member)} has not recently been confirmed reachable`;
  }
}

/** Whether a writable cluster survives the loss of any one zone. */
export function describeZones(
  evidence: Evidence,
  voters: readonly PlacedNode[],
): { readonly survives: boolean; readonly text: string } {
  const { state, observations } = evidence;
  // First the faults of the layout itself and the general risks, which do not depend on which nodes are up.
  const unfit = whyUnfitForZones(state, voters) ?? describeFailoverRisk(evidence);
  if (unfit) return { survives: false, text: `Does not survive every single-zone failure: ${unfit}` };

  // Then simulate the loss of each zone, with the nodes in their current condition.
  const stop = whyZoneLossStops(state, observations, voters);
  if (!stop) return { survives: true, text: "Survives the loss of any one zone" };

  const setting = mustSurviveZone(state) ? "" : " (survive=zone is not set)";
  const why = `without zone ${stop.zone}, ${describeObstacle(stop.obstacle, evidence)}${setting}`;
  const verdict = stop.obstacle.kind === "unknown" ? "Not known to survive" : "Does not survive";
  return { survives: false, text: `${verdict} every single-zone failure: ${why}` };
}

/** Counts the streaming standbys that may become primary; null with fewer than two database nodes. */
export function countFailoverCandidates({ members }: ClusterState, observations: Observations): number | null {
  if (countLocalMembers({ members }) < 2) return null;
  return [...members.values()].filter((member) => isEligible(member) && isStreaming(observations, member.id)).length;
}
