/**
 * The claims "writable" and "survives" in words.
 *
 * @module
 */
import type { NameOf } from "../../base/mod.ts";
import { type ClusterState, type MemberId, mustSurviveZone, newestRule } from "../../pg/cluster/mod.ts";
import {
  type AgentReport,
  claimSurvival,
  claimWritable,
  confirmingStandbys,
  countLocalMembers,
  currentReport,
  cutOffFrom,
  type GroupView,
  isEligible,
  isStreaming,
  type Observations,
  type Obstacle,
  type PlacedNode,
  whyUnconfirmed,
  whyZoneLossStops,
  type Writability,
} from "../../pg/policy/mod.ts";
import { ASYNCHRONOUS_SUMMARY } from "./asynchronous_mode.ts";
import { describeEpochEnd } from "./history_texts.ts";
import { whyNotSettled, whyUnfitForZones } from "./request_checks.ts";
import type { ServiceJson } from "./schemas.ts";
import { troubleTextOf } from "./trouble_texts.ts";

const BRING_BACK = "Bring the missing nodes back";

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
  /** This node's site, if another one has votes. */
  readonly secondSite?: string | undefined;
}

/** The command that goes on without a lost majority. In a second site it keeps all members of that site. */
export function recoveryCommand({ secondSite }: Pick<Evidence, "secondSite">): string {
  return secondSite ? `pgraft recover --site ${secondSite}` : "pgraft recover";
}

/** Describes the cluster's availability to clients, with advice. */
export function describeService(evidence: Evidence): ServiceJson {
  const { state, observations, group, nameOf } = evidence;
  const claim = claimWritable(state, observations, group);
  if (claim.kind !== "writable") {
    const [code, text, next = null] = describeOutage(claim, evidence);
    return { code, writable: false, spare_nodes: 0, text, next };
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
  const [unreachable = null] = (newestRule(state)?.standbys ?? []).flatMap(({ id }) =>
    whyUnreachable(evidence, id) ?? []
  );
  const next = currentReport(observations, claim.primary)?.agentRefused ?? unreachable ??
    (lack && adviceFor(lack, evidence));
  return { code, writable: true, spare_nodes: spareNodes, text: `Writable on ${nameOf(claim.primary)}. ${rest}`, next };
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
 * primary that is silent or slow is "Not known to be writable", and "Reads work" means that only writes are affected.
 * There is no advice for what ends by itself, such as an election or a promotion.
 */
function describeOutage(
  claim: Writability,
  evidence: Evidence,
): [code: typeof SERVICE_CODES[number], text: string, next?: string] {
  const { group: { voters }, nameOf } = evidence;
  const name = "primary" in claim ? nameOf(claim.primary) : "";
  const lookThere = `Look at ${name}: its pgraft and its PostgreSQL`;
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
        `Start ${names}, or mend the network between the nodes; ` +
        `where they are lost for good: ${recoveryCommand(evidence)} (docs/disasters/lost-majority.md)`,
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
        "pgraft ctl upgrade status shows how far it is",
      ];
    case "no_usable_data":
      return [
        "no_primary",
        "Not writable: no member has usable data",
        "See why each member has failed, and mount what is missing. Only if the data is lost, restore a backup (docs/disasters/restore.md)",
      ];
    case "choosing":
      return [
        "no_primary",
        "Not writable: the next primary is being chosen",
        "pgraft ctl explain names what is waited for",
      ];
    case "open_failed":
      return [
        "no_primary",
        `Not writable. ${describeEpochEnd(claim.detail, nameOf)}`,
        "It opens by itself once that is cured. On its machine, pgraft's OS user can log in as any role over the local socket (docs/disasters/no-primary.md)",
      ];
    case "promoting":
      return ["no_primary", `Not writable: ${name} becomes the primary`];
    case "awaits_standby":
      return [
        "no_primary",
        `Not writable: ${name} becomes the primary, and waits for a standby`,
        adviceForStandbys(evidence),
      ];
    case "unheard":
      return [
        "primary_silent",
        `The primary ${name} is unreachable: its agent does not answer`,
        lookThere,
      ];
    case "no_commits":
      return [
        "primary_silent",
        `The primary ${name} is unreachable for writes: no recent test commit has succeeded`,
        lookThere,
      ];
    case "not_serving":
      return [
        "primary_silent",
        `Not known to be writable: ${name} is the primary, and its PostgreSQL does not serve as one`,
        lookThere,
      ];
    case "stalled":
      return [
        "primary_silent",
        `Not known to be writable: ${name} is the primary. ${describeEpochEnd(claim.detail, nameOf)}`,
        `Look at the disk and the load of ${name}; pgraft ctl explain says why it is not replaced`,
      ];
    case "logins_unknown":
      return [
        "primary_silent",
        `Not known to be writable: ${name} is the primary, and keeps the check that clients can log in waiting`,
        `Look at the load of ${name}, and end any transaction that holds a lock on a system catalog`,
      ];
    case "closed":
      return [
        "no_primary",
        `Not writable: ${name} is the primary and is closed to clients`,
        "pgraft ctl explain says why",
      ];
    case "logins_refused":
      return [
        "logins_refused",
        `${name} is the primary, and no client can log in: ${claim.detail}`,
        "See pgraft ctl config show, and correct it: pgraft ctl config set hba.NAME=RULE",
      ];
    case "system_error":
      return ["logins_refused", `Not writable: the primary ${name} has a system error. ${claim.detail}`];
    case "full":
      return [
        "logins_refused",
        `${name} is the primary, and no further client can log in: all connection slots are taken`,
        "End idle sessions, or raise max_connections",
      ];
    case "wraparound":
      return [
        "wraparound",
        `Reads work on ${name}, writes fail: PostgreSQL has run out of transaction IDs`,
        "End old prepared transactions, sessions and replication slots, then run VACUUM in every database",
      ];
    case "commits_wait":
      return [
        "commits_wait",
        `Reads work on ${name}, commits wait: ${claim.required} standbys must confirm them and ${claim.streaming} stream`,
        adviceForStandbys(evidence),
      ];
  }
}

function majorityOf(voters: GroupView["voters"]): number {
  return Math.floor(voters.length / 2) + 1;
}

/** Why each standby of the sync rule does not stream, as it reports it. */
function adviceForStandbys({ state, observations, nameOf }: Evidence): string {
  const causes = (newestRule(state)?.standbys ?? []).flatMap(({ id }) => {
    const report = currentReport(observations, id);
    if (!report) return `${nameOf(id)}: its agent does not answer`;
    if (report.state !== "streaming") return `${nameOf(id)}: ${troubleTextOf(state, report) ?? report.state}`;
    const unconfirmed = whyUnconfirmed(observations, id);
    return unconfirmed ? `${nameOf(id)}: ${UNCONFIRMED_TEXTS[unconfirmed]}` : [];
  });
  return [...causes, "Bring a standby back, or see synchronous_mode in docs/guides/failover.md"].join(". ");
}

/** Says which members can't connect to a standby that streams; null if all can. */
export function whyUnreachable(
  { observations, nameOf }: Pick<Evidence, "observations" | "nameOf">,
  id: MemberId,
): string | null {
  const from = cutOffFrom(observations, id).map(nameOf).join(", ");
  return from === ""
    ? null
    : `${from} can't connect to PostgreSQL on ${nameOf(id)}, and could not follow it as the primary. ` +
      "Check the firewall, and listen and advertise in its [postgresql]";
}

function adviceFor(obstacle: Obstacle, evidence: Evidence): string {
  const { state, observations, group } = evidence;
  if (state.upgrade?.kept) return "Run pgraft ctl upgrade finish when you trust the new version";
  if ("member" in obstacle) return describeObstacle(obstacle, evidence, BRING_BACK);
  const isComplete = group.voters.every(({ isReached }) => isReached) &&
    confirmingStandbys(state, observations).length === countLocalMembers(state) - 1;
  if (!isComplete) return BRING_BACK;
  return obstacle.kind === "no_successor"
    ? "No standby may become the primary; pgraft ctl explain says why"
    : "Add a data member or a witness";
}

function describeObstacle(obstacle: Obstacle, evidence: Evidence, forMoreStandbys: string): string {
  const { nameOf } = evidence;
  switch (obstacle.kind) {
    case "no_majority":
      return `no majority would be left. ${BRING_BACK}`;
    case "paused":
      return "nothing would be done during the pause. Run pgraft ctl resume";
    case "no_successor":
      return "no member could be the primary. See pgraft ctl explain";
    case "uncovered":
      return "acknowledged commits could be missing. Wait until all standbys have caught up";
    case "commits_wait":
      return `commits would wait for a standby. ${forMoreStandbys}`;
    case "disk_full":
      return `Make room on the disk of ${nameOf(obstacle.member)}, which can't write its Raft log`;
    case "cut_off":
      return `${nameOf(obstacle.member)} does not reach ${obstacle.from.map(nameOf).join(", ")}, ` +
        "and would have no majority. Check the network between them";
    case "agent_refused":
      return obstacle.detail;
    case "logins_refused":
      return `no client could log in on ${nameOf(obstacle.member)}. See pgraft ctl explain`;
    case "unreachable":
    case "unknown":
      return whyUnreachable(evidence, obstacle.member) ??
        `${nameOf(obstacle.member)} is not known to be reachable: ` +
          "no connection to its PostgreSQL has lately been made. " +
          "If that lasts, check the firewall";
  }
}

/** Whether a writable cluster survives the loss of any one zone. */
export function describeZones(
  evidence: Evidence,
  voters: readonly PlacedNode[],
): { readonly survives: boolean; readonly text: string } {
  const { state, observations } = evidence;
  const unfit = whyUnfitForZones(state, voters);
  if (unfit) return { survives: false, text: `Does not survive the loss of every zone: ${unfit}` };
  const stop = whyZoneLossStops(state, observations, voters);
  if (!stop) return { survives: true, text: "Survives the loss of any one zone" };
  const advice = state.members.keys().some((id) => !isServing(currentReport(observations, id)))
    ? BRING_BACK
    : mustSurviveZone(state)
    ? "Add a data member in a third zone, or choose synchronous_mode quorum"
    : "Run pgraft ctl config set survive=zone";
  const why = `without zone ${stop.zone}, ${describeObstacle(stop.obstacle, evidence, advice)}`;
  const verdict = stop.obstacle.kind === "unknown" ? "Not known to survive" : "Does not survive";
  return { survives: false, text: `${verdict} the loss of every zone: ${why}` };
}

function isServing(report: AgentReport | null): boolean {
  return report?.role === "primary" || report?.state === "streaming";
}

/**
 * Returns why `node` (null: any node) should not be restarted now; null if it may. A rolling restart checks this before
 * each node. The node's own PostgreSQL may be in any state.
 */
export function whyNotRestart(evidence: Evidence, node: MemberId | null): string | null {
  const { state, observations, group: { hasLeader, voters }, nameOf } = evidence;
  if (!hasLeader || state.members.size > 0 && state.phase.kind !== "open") return describeService(evidence).text;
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
