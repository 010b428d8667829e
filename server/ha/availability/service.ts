/**
 * The claims "writable" and "survives" in words.
 *
 * @module
 */
import type { NameOf } from "../../../base/mod.ts";
import { type ClusterState, type MemberId, mustSurviveZone } from "../../../pg/cluster/mod.ts";
import {
  claimSurvival,
  claimWritable,
  countLocalMembers,
  currentReport,
  cutOffFrom,
  type GroupView,
  isEligible,
  isStreaming,
  type Observations,
  type Obstacle,
  type PlacedNode,
  whyZoneLossStops,
  type Writability,
} from "../../../pg/policy/mod.ts";
import { ASYNCHRONOUS_SUMMARY } from "../messages/asynchronous_mode.ts";
import { describeEpochEnd } from "../messages/history.ts";
import { whyUnfitForZones } from "../checks/topology.ts";
import { whyNotSettled } from "../checks/settled.ts";
import type { ServiceJson } from "../schemas.ts";

/** Why a primary gets no confirmations from a standby. A standby catches up after every start. */
export const UNCONFIRMED_TEXTS = {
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

/** What a node knows of its cluster. */
export interface Evidence {
  readonly state: ClusterState;
  readonly observations: Observations;
  readonly group: GroupView;
  readonly nameOf: NameOf;
  /** A voter whose certificate for peers or for PostgreSQL has expired. */
  readonly expiredMember?: MemberId | undefined;
  /** This node's site, if another one has votes. */
  readonly secondSite?: string | undefined;
}

/** The command that goes on without a lost majority. In a second site it keeps all members of that site. */
export function recoveryCommand({ secondSite }: Pick<Evidence, "secondSite">): string {
  return secondSite ? `pgraft recover --site ${secondSite}` : "pgraft recover";
}

/** Describes the cluster's availability to clients. What to do about it is left to the health findings. */
export function describeService(evidence: Evidence): ServiceJson {
  const { state, observations, group, nameOf } = evidence;
  const claim = claimWritable(state, observations, group);
  if (claim.kind !== "writable") {
    const [code, text] = describeOutage(claim, evidence);
    return { code, writable: false, spare_nodes: 0, text };
  }
  const risk = describeFailoverRisk(evidence);
  if (risk) {
    const text = `Writable on ${nameOf(claim.primary)}, but ${risk}`;
    return { code: "unprotected", writable: true, spare_nodes: 0, text };
  }
  const { spareNodes, obstacle } = claimSurvival(state, observations, group.voters);
  const isExpected = countLocalMembers(state) > 1 && state.mode !== "off" && !state.paused;
  const lack = isExpected && spareNodes === 0 ? obstacle : null;
  const code = !lack ? "writable" : lack.kind === "unknown" ? "protection_unknown" : "unprotected";
  const rest = state.paused
    ? "Failover is paused"
    : state.mode === "off" && state.members.size > 1
    ? ASYNCHRONOUS_SUMMARY
    : describeSpare(code, spareNodes);
  return { code, writable: true, spare_nodes: spareNodes, text: `Writable on ${nameOf(claim.primary)}. ${rest}` };
}

/**
 * Describes a fault that the agents' probes miss, and with which no fault tolerance is claimed. A failover needs new TLS
 * connections, and may promote a node that cannot open a database.
 */
function describeFailoverRisk({ state, observations, nameOf, expiredMember }: Evidence): string | null {
  if (expiredMember !== undefined) return `a certificate of ${nameOf(expiredMember)} has expired`;
  const member = state.members.values().find(({ id, isRemote }) =>
    !isRemote && currentReport(observations, id)?.hasFailedDatabase
  );
  return member ? `a database cannot be opened on ${nameOf(member.id)}` : null;
}

/** Says what the cluster survives, in a sentence without a period. */
export function describeSpare(code: string, spareNodes: number): string {
  if (code === "protection_unknown") return "It is unknown whether writes go on if a node is lost";
  if (spareNodes === 0) return "Writes may stop if a node is lost";
  return `Survives the loss of ${spareNodes === 1 ? "one node" : `${spareNodes} nodes`}`;
}

/**
 * Puts the claim of {@linkcode claimWritable} into words, and decides nothing itself. Several kinds of claim share one
 * code of the API. The text says no more than is known: "Not writable" needs evidence that no primary is open, a
 * primary that is silent is "unreachable", and "Reads work" means that only writes are affected.
 */
function describeOutage(
  claim: Writability,
  evidence: Evidence,
): [code: typeof SERVICE_CODES[number], text: string] {
  const { group: { voters }, nameOf } = evidence;
  const name = "primary" in claim ? nameOf(claim.primary) : "";
  switch (claim.kind) {
    case "writable":
      return ["writable", `Writable on ${name}`];
    case "electing":
      return ["no_leader", "Not writable: the nodes elect a leader"];
    case "no_majority": {
      const missing = voters.filter(({ isReached }) => !isReached).map(({ id }) => nameOf(id));
      const names = missing.join(", ");
      return [
        "no_majority",
        `Not writable: ${voters.length - missing.length} of ${voters.length} nodes are reached and ` +
        `${majorityOf(voters)} are needed; ${names} ${missing.length === 1 ? "is" : "are"} missing`,
      ];
    }
    case "no_database":
      return [
        "no_database",
        `There is no database yet${claim.bootstrapNode ? `: ${nameOf(claim.bootstrapNode)} makes it` : ""}`,
      ];
    case "upgrading":
      return [
        "no_primary",
        "Not writable: clients wait for a major upgrade",
      ];
    case "no_usable_data":
      return [
        "no_primary",
        "Not writable: no member has usable data",
      ];
    case "choosing":
      return [
        "no_primary",
        "Not writable: the next primary is being chosen",
      ];
    case "open_failed":
      return [
        "no_primary",
        `Not writable. ${describeEpochEnd(claim.detail, nameOf)}`,
      ];
    case "promoting":
      return ["no_primary", `Not writable: ${name} becomes the primary`];
    case "awaits_standby":
      return [
        "no_primary",
        `Not writable: ${name} becomes the primary, and waits for a standby`,
      ];
    case "unheard":
      return [
        "primary_silent",
        `The primary ${name} is unreachable: its agent does not answer`,
      ];
    case "no_commits":
      return [
        "primary_silent",
        `The primary ${name} is unreachable for writes: no recent test commit has succeeded`,
      ];
    case "not_serving":
      return [
        "primary_silent",
        `Not known to be writable: ${name} is the primary, and its PostgreSQL does not serve as one`,
      ];
    case "stalled":
      return [
        "primary_silent",
        `Not known to be writable: ${name} is the primary. ${describeEpochEnd(claim.detail, nameOf)}`,
      ];
    case "logins_unknown":
      return [
        "primary_silent",
        `Not known to be writable: ${name} is the primary, and keeps the check that clients can log in waiting`,
      ];
    case "closed":
      return [
        "no_primary",
        `Not writable: ${name} is the primary and is closed to clients`,
      ];
    case "logins_refused":
      return [
        "logins_refused",
        `${name} is the primary, and no client can log in: ${claim.detail}`,
      ];
    case "system_error":
      return ["logins_refused", `Not writable: the primary ${name} has a system error. ${claim.detail}`];
    case "full":
      return [
        "logins_refused",
        `${name} is the primary, and no further client can log in: all connection slots are taken`,
      ];
    case "wraparound":
      return [
        "wraparound",
        `Reads work on ${name}, writes fail: PostgreSQL has run out of transaction IDs`,
      ];
    case "commits_wait":
      return [
        "commits_wait",
        `Reads work on ${name}, commits wait: ${claim.required} standbys must confirm them and ${claim.streaming} stream`,
      ];
  }
}

function majorityOf(voters: GroupView["voters"]): number {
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
export function describeObstacle(obstacle: Obstacle, evidence: Evidence): string {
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
  if (!hasLeader || state.members.size > 0 && state.phase.kind !== "open") return describeService(evidence).text;
  // Only established connections outlive a certificate.
  if (evidence.expiredMember !== undefined) {
    return `Renew the expired certificate of ${nameOf(evidence.expiredMember)} first`;
  }
  const reached = voters.filter(({ isReached, isDiskFull }) => isReached && !isDiskFull);
  const left = node === null ? reached.length - 1 : reached.filter(({ id }) => id !== node).length;
  if (left >= majorityOf(voters)) return whyNotSettled(state, observations, node);
  const without = node === null ? "one more node" : nameOf(node);
  return `Without ${without} there would be ${left} of ${voters.length} voting nodes, ` +
    `and ${majorityOf(voters)} are needed`;
}

/** Counts the streaming standbys that may become primary; null with fewer than two data members. */
export function countFailoverCandidates({ members }: ClusterState, observations: Observations): number | null {
  if (countLocalMembers({ members }) < 2) return null;
  return [...members.values()].filter((member) => isEligible(member) && isStreaming(observations, member.id)).length;
}
