/**
 * Turns the policy's claims about availability (`assessWritability` and `assessFaultTolerance`) into the service status that the
 * API shows: a code, a sentence, and the number of nodes that may still fail.
 *
 * @module
 */
import { type ClusterState, type MemberId, mustSurviveZone } from "../../../pg/cluster/mod.ts";
import {
  assessFaultTolerance,
  assessWritability,
  countLocalMembers,
  currentReport,
  cutOffFrom,
  type FailoverBlocker,
  type GroupView,
  isEligible,
  isStreaming,
  type Observations,
  type PlacedNode,
  whyZoneLossStops,
  type Writability,
} from "../../../pg/policy/mod.ts";
import { whyNotSettled } from "../checks/settled.ts";
import { whyUnfitForZones } from "../checks/topology.ts";
import { ASYNCHRONOUS_SUMMARY } from "../messages/asynchronous_mode.ts";
import { describeEpochEnd } from "../messages/history.ts";
import type { ServiceJson } from "../schemas.ts";
import type { Evidence } from "./evidence.ts";

/** Why a primary gets no confirmations from a standby. A standby catches up after every start. */
export const UNCONFIRMED_REASONS = {
  catches_up: "It catches up with the primary",
  stalled: "The primary gets no confirmations from it: its WAL receiver, its disk or the network stands still",
} as const;

/** Whether clients can write, and if not, why. */
export const SERVICE_CODES = [
  "writable",
  /** Writable, but the loss of a node could stop writes. */
  "unprotected",
  /** Writable, and the evidence that it would survive the loss of a node is missing or old. */
  "protection_unknown",
  /** Commits wait for standbys that do not stream. */
  "commits_wait",
  /** PostgreSQL serves, and clients can't log in. */
  "logins_refused",
  /** PostgreSQL refuses writes until a vacuum. */
  "wraparound",
  "primary_silent",
  "no_primary",
  "no_database",
  "no_leader",
  "no_majority",
] as const;

type ServiceCode = typeof SERVICE_CODES[number];

/** The command that recovers from a permanent loss of the quorum. In a second site, it keeps all nodes of that site. */
export function recoveryCommand({ secondSite }: Pick<Evidence, "secondSite">): string {
  return secondSite ? `pgraft recover --site ${secondSite}` : "pgraft recover";
}

/** Describes the cluster's availability to clients. What to do about it is left to the health findings. */
export function describeService(evidence: Evidence): ServiceJson {
  const { state, observations, group, nameOf } = evidence;
  const claim = assessWritability(state, observations, group);
  if (claim.kind !== "writable") {
    const { code, text } = describeOutage(claim, evidence);
    return { code, writable: false, spare_nodes: 0, text };
  }

  const risk = describeFailoverRisk(evidence);
  if (risk) {
    const text = `Writable on ${nameOf(claim.primary)}, but ${risk}`;
    return { code: "unprotected", writable: true, spare_nodes: 0, text };
  }

  const { spareNodes, obstacle } = assessFaultTolerance(state, observations, group.voters);
  // A cluster that is not set up for automatic failover is not expected to tolerate a failure.
  const expectsFailover = countLocalMembers(state) > 1 && state.mode !== "off" && !state.paused;
  let code: ServiceCode = "writable";
  if (expectsFailover && spareNodes === 0 && obstacle) {
    code = obstacle.kind === "unknown" ? "protection_unknown" : "unprotected";
  }

  let tolerance = describeSpareNodes(code, spareNodes);
  if (state.paused) tolerance = "Failover is paused";
  else if (state.mode === "off" && state.members.size > 1) tolerance = ASYNCHRONOUS_SUMMARY;
  return { code, writable: true, spare_nodes: spareNodes, text: `Writable on ${nameOf(claim.primary)}. ${tolerance}` };
}

/**
 * Describes a fault that the agents' probes miss, but that rules out a claim of fault tolerance. A failover needs new
 * TLS connections, and may promote a node that cannot open a database.
 */
function describeFailoverRisk({ state, observations, nameOf, expiredMember }: Evidence): string | null {
  if (expiredMember !== undefined) return `a certificate of ${nameOf(expiredMember)} has expired`;

  const member = state.members.values().find(({ id, isRemote }) =>
    !isRemote && currentReport(observations, id)?.hasFailedDatabase
  );
  return member ? `a database cannot be opened on ${nameOf(member.id)}` : null;
}

/** Says what the cluster survives, in a sentence without a period. */
export function describeSpareNodes(code: string, spareNodes: number): string {
  if (code === "protection_unknown") return "It is unknown whether writes go on if a node is lost";
  if (spareNodes === 0) return "Writes may stop if a node is lost";
  return `Survives the loss of ${spareNodes === 1 ? "one node" : `${spareNodes} nodes`}`;
}

/**
 * Formats a claim of `assessWritability`. Several kinds of claim share one API code. The text says no more than is known:
 * "Not writable" needs evidence that no primary is open, a primary that does not respond is "unreachable", and "Reads
 * work" means that only writes are affected.
 */
function describeOutage(
  claim: Writability,
  evidence: Evidence,
): { code: ServiceCode; text: string } {
  const { group: { voters }, nameOf } = evidence;
  const name = "primary" in claim ? nameOf(claim.primary) : "";
  switch (claim.kind) {
    case "writable":
      return { code: "writable", text: `Writable on ${name}` };
    case "electing":
      return { code: "no_leader", text: "Not writable: the nodes elect a leader" };
    case "no_majority": {
      const missing = voters.filter(({ isReached }) => !isReached).map(({ id }) => nameOf(id));
      const names = missing.join(", ");
      return {
        code: "no_majority",
        text: `Not writable: ${voters.length - missing.length} of ${voters.length} nodes are reached and ` +
          `${quorumSize(voters)} are needed; ${names} ${missing.length === 1 ? "is" : "are"} missing`,
      };
    }
    case "no_database":
      return {
        code: "no_database",
        text: `There is no database yet${claim.bootstrapNode ? `: ${nameOf(claim.bootstrapNode)} makes it` : ""}`,
      };
    case "upgrading":
      return { code: "no_primary", text: "Not writable: clients wait for a major upgrade" };
    case "no_usable_data":
      return { code: "no_primary", text: "Not writable: no member has usable data" };
    case "choosing":
      return { code: "no_primary", text: "Not writable: the next primary is being chosen" };
    case "open_failed":
      return { code: "no_primary", text: `Not writable. ${describeEpochEnd(claim.detail, nameOf)}` };
    case "promoting":
      return { code: "no_primary", text: `Not writable: ${name} becomes the primary` };
    case "awaits_standby":
      return { code: "no_primary", text: `Not writable: ${name} becomes the primary, and waits for a standby` };
    case "unheard":
      return { code: "primary_silent", text: `The primary ${name} is unreachable: its agent does not answer` };
    case "no_commits":
      return {
        code: "primary_silent",
        text: `The primary ${name} is unreachable for writes: no recent test commit has succeeded`,
      };
    case "not_serving":
      return {
        code: "primary_silent",
        text: `Not known to be writable: ${name} is the primary, and its PostgreSQL does not serve as one`,
      };
    case "stalled":
      return {
        code: "primary_silent",
        text: `Not known to be writable: ${name} is the primary. ${describeEpochEnd(claim.detail, nameOf)}`,
      };
    case "logins_unknown":
      return {
        code: "primary_silent",
        text: `Not known to be writable: ${name} is the primary, and keeps the check that clients can log in waiting`,
      };
    case "closed":
      return { code: "no_primary", text: `Not writable: ${name} is the primary and is closed to clients` };
    case "logins_refused":
      return { code: "logins_refused", text: `${name} is the primary, and no client can log in: ${claim.detail}` };
    case "system_error":
      return { code: "logins_refused", text: `Not writable: the primary ${name} has a system error. ${claim.detail}` };
    case "full":
      return {
        code: "logins_refused",
        text: `${name} is the primary, and no further client can log in: all connection slots are taken`,
      };
    case "wraparound":
      return {
        code: "wraparound",
        text: `Reads work on ${name}, writes fail: PostgreSQL has run out of transaction IDs`,
      };
    case "commits_wait":
      return {
        code: "commits_wait",
        text:
          `Reads work on ${name}, commits wait: ${claim.required} standbys must confirm them and ${claim.streaming} stream`,
      };
  }
}

function quorumSize(voters: GroupView["voters"]): number {
  return Math.floor(voters.length / 2) + 1;
}

/** Says which members can't connect to a standby that streams; null if all can. */
export function whyUnreachable(
  { observations, nameOf }: Pick<Evidence, "observations" | "nameOf">,
  id: MemberId,
): string | null {
  const from = cutOffFrom(observations, id).map(nameOf).join(", ");
  return from === ""
    ? null
    : `${from} can't connect to PostgreSQL on ${nameOf(id)}, and could not follow it as the primary`;
}

/** Describes why the loss of a node or zone would stop writes. */
export function describeObstacle(obstacle: FailoverBlocker, evidence: Evidence): string {
  const { nameOf } = evidence;
  switch (obstacle.kind) {
    case "no_majority":
      return "no quorum would be left";
    case "paused":
      return "failover is paused";
    case "no_successor":
      return "no standby could be promoted";
    case "uncovered":
      return "acknowledged commits could be missing";
    case "commits_wait":
      return "commits would wait for a standby";
    case "disk_full":
      return `${nameOf(obstacle.member)} could not vote, because its disk is full`;
    case "cut_off":
      return `${nameOf(obstacle.member)} does not reach ${obstacle.from.map(nameOf).join(", ")}, ` +
        "and would have no quorum";
    case "agent_refused":
      return obstacle.detail;
    case "logins_refused":
      return `no client could log in on ${nameOf(obstacle.member)}`;
    case "unreachable":
    case "unknown":
      return whyUnreachable(evidence, obstacle.member) ??
        `no recent connection to PostgreSQL on ${nameOf(obstacle.member)} shows that it is reachable`;
  }
}

/** Whether a writable cluster survives the loss of any one zone. */
export function describeZones(
  evidence: Evidence,
  voters: readonly PlacedNode[],
): { readonly survives: boolean; readonly text: string } {
  const { state, observations } = evidence;
  const unfit = whyUnfitForZones(state, voters) ?? describeFailoverRisk(evidence);
  if (unfit) return { survives: false, text: `Does not survive the loss of every zone: ${unfit}` };

  const stop = whyZoneLossStops(state, observations, voters);
  if (!stop) return { survives: true, text: "Survives the loss of any one zone" };

  const setting = mustSurviveZone(state) ? "" : " (survive=zone is not set)";
  const why = `without zone ${stop.zone}, ${describeObstacle(stop.obstacle, evidence)}${setting}`;
  const verdict = stop.obstacle.kind === "unknown" ? "Not known to survive" : "Does not survive";
  return { survives: false, text: `${verdict} the loss of every zone: ${why}` };
}

/**
 * Returns why `node` (null: any node) should not be restarted now; null if it may. A rolling restart checks this before
 * each node. The node's own PostgreSQL may be in any state.
 */
export function whyNotRestart(evidence: Evidence, node: MemberId | null): string | null {
  const { state, observations, group: { hasLeader, voters }, nameOf } = evidence;
  const lacksPrimary = state.members.size > 0 && state.phase.kind !== "open";
  if (!hasLeader || lacksPrimary) return describeService(evidence).text;

  // After a restart, the node could not reconnect.
  if (evidence.expiredMember !== undefined) {
    return `Renew the expired certificate of ${nameOf(evidence.expiredMember)} first`;
  }

  const reached = voters.filter(({ isReached, isDiskFull }) => isReached && !isDiskFull);
  const remaining = node === null ? reached.length - 1 : reached.filter(({ id }) => id !== node).length;
  if (remaining >= quorumSize(voters)) return whyNotSettled(state, observations, node);

  const without = node === null ? "one more node" : nameOf(node);
  return `Without ${without} there would be ${remaining} of ${voters.length} voting nodes, ` +
    `and ${quorumSize(voters)} are needed`;
}

/** Counts the streaming standbys that may become primary; null with fewer than two database nodes. */
export function countFailoverCandidates({ members }: ClusterState, observations: Observations): number | null {
  if (countLocalMembers({ members }) < 2) return null;
  return [...members.values()].filter((member) => isEligible(member) && isStreaming(observations, member.id)).length;
}
