import { formatHostPort } from "../../base/mod.ts";
import {
  argumentFor,
  type ClusterState,
  comparePositions,
  copyOf,
  countedMembers,
  currentPrimary,
  type DataMember,
  formatPosition,
  isInOneZone,
  isSameCopy,
  isUncommitted,
  type MemberId,
  nameNodes,
  nameOf,
  newestGrant,
  newestRule,
  type SyncRule,
  zoneSidesOf,
} from "../cluster/mod.ts";
import { isEligible } from "./choose_winner.ts";
import type { Observation, Observations, PolicyFinding, PolicyInput } from "./report.ts";

/** A shorter absence may only mean that the standby's report is newer than the primary's. */
const MIN_ABSENT_MS = 1000;

/** Whether clients can write, and if not, why. */
export type ServiceCode =
  | "writable"
  /** Commits wait for no standby: the loss of the primary's disk would lose some. */
  | "unprotected"
  /** Commits wait for standbys that do not stream. */
  | "commits_wait"
  /** PostgreSQL serves, and clients can't log in. */
  | "logins_refused"
  /** PostgreSQL refuses writes until a vacuum. */
  | "wraparound"
  | "primary_silent"
  | "no_primary"
  | "no_database"
  | "no_leader"
  | "no_majority";

/** The cluster's availability to clients, as far as this node knows. */
export interface Service {
  readonly code: ServiceCode;
  readonly writable: boolean;
  /** How many more nodes, in any combination, may fail before writes stop for longer than a failover. */
  readonly spareNodes: number;
  /** One sentence for an operator. */
  readonly text: string;
  /** Advice for the operator; null if no action is needed. */
  readonly next: string | null;
}

/** The Raft group, as a node sees it. */
export interface GroupView {
  /** Whether a leader is known. */
  readonly hasLeader: boolean;
  /** All voters, and whether each was in contact recently. */
  readonly voters: readonly { readonly id: MemberId; readonly name: string; readonly isReached: boolean }[];
}

/** Describes the cluster's availability to clients, with advice. The worst problem takes precedence. */
export function describeService(state: ClusterState, observations: Observations, group: GroupView): Service {
  return withoutLeader(group) ?? withoutPrimary(state, observations) ?? withPrimary(state, observations, group);
}

function stopped(code: ServiceCode, text: string, next: string | null): Service {
  return { code, writable: false, spareNodes: 0, text, next };
}

/** The number of voters in a Raft majority. */
function majorityOf({ voters }: GroupView): number {
  return Math.floor(voters.length / 2) + 1;
}

/** Names a member with the address of its PostgreSQL: `node 2 (db2:5432)`. */
export function nameWithPort(state: ClusterState, id: MemberId): string {
  const { members } = state;
  const member = members.get(id);
  return member ? `${nameOf(state, id)} (${formatHostPort(member)})` : nameOf(state, id);
}

function withoutLeader(group: GroupView): Service | null {
  if (group.hasLeader) return null;
  const missing = group.voters.filter(({ isReached }) => !isReached);
  const reached = group.voters.length - missing.length;
  const needed = majorityOf(group);
  if (reached >= needed) return stopped("no_leader", "Not writable: the nodes elect a leader", null);
  const names = missing.map(({ name }) => name).join(", ");
  const verb = missing.length === 1 ? "is" : "are";
  return stopped(
    "no_majority",
    `Not writable: ${reached} of ${group.voters.length} nodes are reached and ${needed} are needed; ${names} ${verb} missing`,
    `Start ${names}, or mend the network between the nodes; where they are lost for good: pgraft recover (docs/operations.md)`,
  );
}

function withoutPrimary(state: ClusterState, observations: Observations): Service | null {
  const { phase } = state;
  switch (phase.kind) {
    case "unformed":
      return stopped("no_database", "There is no database yet", null);
    case "founding":
      return stopped("no_database", `There is no database yet: ${nameOf(state, phase.founder)} makes it`, null);
    case "sealing": {
      if (state.upgrade?.stage === "paused" || state.upgrade?.stage === "committed") {
        return stopped(
          "no_primary",
          "Not writable: clients wait for a major upgrade",
          "pgraft ctl upgrade status shows how far it is",
        );
      }
      const reports = [...observations.values()].flatMap(({ agent, report }) =>
        agent === "alive" && report ? [report] : []
      );
      const isEmpty = reports.length === state.members.size &&
        reports.every(({ state, position }) => state === "failed" && position === null);
      return stopped(
        "no_primary",
        isEmpty ? "Not writable: no member has usable data" : "Not writable: the next primary is being chosen",
        isEmpty
          ? "See why each member has failed, and mount what is missing. Only if the data is lost, restore a backup (docs/backup.md)"
          : "pgraft ctl explain names what is waited for",
      );
    }
    case "granted": {
      const id = currentPrimary(state)?.id ?? 0;
      const report = observations.get(id)?.report;
      if (report?.lost === "open_failed" && report.lostEpoch === phase.epoch) {
        return stopped(
          "no_primary",
          `Not writable. ${report.lostDetail}`,
          `It opens by itself once that is cured. On its machine, pgraft's OS user can log in as any role over the local socket (docs/troubleshooting.md)`,
        );
      }
      const waits = newestGrant(state)?.promoted &&
        countStreaming(newestRule(state), observations, id) < (newestRule(state)?.required ?? 0);
      const causes = waits ? whyStandbysAreMissing(state, observations) : "";
      return stopped(
        "no_primary",
        `Not writable: ${nameOf(state, id)} becomes the primary${causes && ", and waits for a standby"}`,
        causes || null,
      );
    }
    case "open":
      return null;
  }
}

function withPrimary(state: ClusterState, observations: Observations, group: GroupView): Service {
  const id = currentPrimary(state)?.id ?? 0;
  const seen = observations.get(id);
  const primary = seen?.report?.primary ?? null;
  if (seen?.agent !== "alive" || primary === null) {
    return stopped(
      "primary_silent",
      `Not known to be writable: ${nameOf(state, id)} is the primary, and ${whyUnknown(seen)}`,
      `Look at ${nameOf(state, id)}: its pgraft and its PostgreSQL`,
    );
  }
  if (!primary.open) {
    return stopped(
      "no_primary",
      `Not writable: ${nameOf(state, id)} is the primary and is closed to clients`,
      "pgraft ctl explain says why",
    );
  }
  const loginsRefused = seen.report?.loginsRefused;
  if (loginsRefused !== undefined) {
    return stopped(
      "logins_refused",
      `${nameOf(state, id)} is the primary, and no client can log in: ${loginsRefused}`,
      "See pgraft ctl config show, and correct it: pgraft ctl config set hba.NAME=RULE",
    );
  }
  if (seen.report?.isFull) {
    return stopped(
      "logins_refused",
      `${nameOf(state, id)} is the primary, and no further client can log in: all connection slots are taken`,
      "End idle sessions, or raise max_connections",
    );
  }
  if (seen.report?.lost && seen.report.lostEpoch === primary.epoch) {
    return stopped(
      "primary_silent",
      `Not known to be writable: ${nameOf(state, id)} is the primary. ${seen.report.lostDetail}`,
      `Look at the disk and the load of ${nameOf(state, id)}; pgraft ctl explain says why it is not replaced`,
    );
  }
  if (primary.lacksIds) {
    return stopped(
      "wraparound",
      `Reads work on ${nameOf(state, id)}, writes fail: PostgreSQL has run out of transaction IDs`,
      "End old prepared transactions, sessions and replication slots, then run VACUUM in every database",
    );
  }
  const rule = newestRule(state);
  const streaming = countStreaming(rule, observations, id);
  if (rule !== null && streaming < rule.required) {
    return stopped(
      "commits_wait",
      `Reads work on ${
        nameOf(state, id)
      }, commits wait: ${rule.required} standbys must confirm them and ${streaming} stream`,
      [
        whyStandbysAreMissing(state, observations),
        "Bring a standby back, or see synchronous_mode in docs/failover.md",
      ].filter(Boolean).join(". "),
    );
  }
  const isComplete = group.voters.every(({ isReached }) => isReached) && streaming === countLocalMembers(state) - 1;
  const agentRefused = seen.report?.agentRefused;
  if (agentRefused) return { ...writable(state, id, 0, 0, isComplete), next: agentRefused };
  // A member that could not follow the next primary is as good as lost.
  const standbys = rule?.standbys ?? [];
  const cutOff = standbys.map(({ id }) => cutOffFrom(observations, id).length);
  const spare = Math.max(0, spareNodes(state, rule, streaming, group) - Math.max(0, ...cutOff));
  const service = writable(state, id, spare, countFailoverCandidates(state, observations), isComplete);
  return {
    ...service,
    next: standbys.flatMap(({ id }) => whyUnreachable(state, observations, id) ?? [])[0] ?? service.next,
  };
}

function cutOffFrom(observations: Observations, id: MemberId): MemberId[] {
  if (!isStreaming(observations, id)) return [];
  return [...observations].flatMap(([from, { agent, report }]) =>
    agent === "alive" && report?.unreachable?.includes(id) ? from : []
  ).sort((a, b) => a - b);
}

/** Says which members can't connect to a standby that streams; null if all can. */
export function whyUnreachable(state: ClusterState, observations: Observations, id: MemberId): string | null {
  const from = cutOffFrom(observations, id);
  if (from.length === 0) return null;
  return `${nameNodes(state, from)} can't connect to PostgreSQL on ${
    nameOf(state, id)
  }, and could not follow it as the primary. ` +
    "Check the firewall, and listen and advertise in its [postgresql]";
}

/** Why each standby of the sync rule does not stream, as it reports it. */
function whyStandbysAreMissing(state: ClusterState, observations: Observations): string {
  return (newestRule(state)?.standbys ?? []).flatMap(({ id }) => {
    const seen = observations.get(id);
    if (seen?.agent !== "alive") return `${nameOf(state, id)}: its agent does not answer`;
    const { state: server, trouble } = seen.report ?? {};
    const unconfirmed = whyUnconfirmed(observations, id);
    const why = server === "streaming" ? unconfirmed && UNCONFIRMED_TEXTS[unconfirmed] : trouble ?? server;
    return why === null ? [] : `${nameOf(state, id)}: ${why}`;
  }).join(". ");
}

/** Why a primary gets no confirmations from a standby. A standby catches up after every start. */
export const UNCONFIRMED_TEXTS = {
  catches_up: "It catches up with the primary",
  stalled: "The primary gets no confirmations from it: its WAL receiver, its disk or the network stands still",
} as const;

/**
 * Says why the primary misses a standby which reports that it streams from there; null if it does not. A frozen WAL
 * receiver keeps its status, so only the primary notices it.
 */
export function whyUnconfirmed(observations: Observations, id: MemberId): keyof typeof UNCONFIRMED_TEXTS | null {
  const { state, following } = observations.get(id)?.report ?? {};
  if (state !== "streaming" || !following) return null;
  const upstream = observations.get(following.upstream);
  const absent = upstream?.report?.primary?.absent.find((one) => one.id === id);
  if (upstream?.agent !== "alive" || !absent || absent.ms < MIN_ABSENT_MS) return null;
  // The last report of a frozen node still says that WAL arrives.
  return Math.max(following.silentMs, observations.get(id)?.reportMs ?? 0) < MIN_ABSENT_MS ? "catches_up" : "stalled";
}

/** Counts the streaming standbys that may become primary; null with fewer than two data members. */
export function countFailoverCandidates({ members }: ClusterState, observations: Observations): number | null {
  if (countLocalMembers({ members }) < 2) return null;
  return [...members.values()].filter((member) => isEligible(member) && isStreaming(observations, member.id)).length;
}

/** Whether a standby says that it streams, and its upstream does not contradict. */
export function isStreaming(observations: Observations, id: MemberId): boolean {
  const seen = observations.get(id);
  return seen?.agent === "alive" && seen.report?.state === "streaming" && whyUnconfirmed(observations, id) === null;
}

/** How many data members the primary's site has. */
export function countLocalMembers({ members }: Pick<ClusterState, "members">): number {
  return [...members.values()].filter(({ isRemote }) => !isRemote).length;
}

function whyUnknown(seen: Observation | undefined): string {
  return seen?.agent === "alive" ? "its PostgreSQL does not serve as one" : "its agent does not answer";
}

function countStreaming(rule: SyncRule | null, observations: Observations, primaryId: MemberId): number {
  const primary = observations.get(primaryId)?.report?.primary;
  if (primary?.isBlind) {
    return (rule?.standbys ?? []).filter(({ id }) => {
      const seen = observations.get(id);
      return seen?.agent === "alive" && seen.report?.following?.streaming;
    }).length;
  }
  const views = primary?.standbys ?? [];
  const isNamed = (id: MemberId): boolean => rule?.standbys.some((copy) => copy.id === id) ?? false;
  return views.filter(({ copy, streaming }) => streaming && isNamed(copy.id)).length;
}

/** Says what the cluster survives, in a sentence without a period. */
export function describeSpare(spare: number, isReplaceable: boolean): string {
  if (spare === 0) return "Writes may stop if a node is lost";
  if (!isReplaceable) return "Writes stop if the primary is lost";
  return `Survives the loss of ${spare === 1 ? "one node" : `${spare} nodes`}`;
}

function writable(
  state: ClusterState,
  id: MemberId,
  spare: number,
  candidates: number | null,
  isComplete: boolean,
): Service {
  const { members, mode, paused, upgrade } = state;
  const rest = paused
    ? "Failover is paused"
    : mode === "off" && members.size > 1
    ? "A failover may lose commits"
    : describeSpare(spare, candidates !== 0);
  const isAlone = countLocalMembers({ members }) > 1 && spare === 0 && mode !== "off";
  return {
    code: isAlone ? "unprotected" : "writable",
    writable: true,
    spareNodes: spare,
    text: `Writable on ${nameOf(state, id)}. ${rest}`,
    next: !isAlone
      ? null
      : upgrade?.kept
      ? "Run pgraft ctl upgrade finish when you trust the new version"
      : isComplete
      ? "Add a data member or a witness"
      : "Bring the missing nodes back",
  };
}

/** How many nodes may fail in the worst case while a majority remains and the sync rule can be met. */
function spareNodes(state: ClusterState, rule: SyncRule | null, streaming: number, group: GroupView): number {
  const reached = group.voters.filter(({ isReached }) => isReached).length;
  const byMajority = reached - majorityOf(group);
  if (rule === null || rule.required === 0) return 0;
  const { standbys, required } = rule;
  // If the primary fails too, fewer than `required` standbys may be missing (R2).
  const byCoverage = streaming - (standbys.length - required);
  // If only standbys fail, `required` must remain. With two copies in mode quorum, the survivor commits alone (R6).
  // A rule also has a single standby while a third copy is being cloned.
  const isPair = countedMembers(state).length === 2 || zoneSidesOf(state, rule.primary.id) !== null;
  const mayDegrade = state.mode === "quorum" && standbys.length === 1 && isPair && !isInOneZone(state);
  const byCommits = mayDegrade ? streaming : streaming - required;
  return Math.max(0, Math.min(byMajority, byCoverage, byCommits));
}

/**
 * Returns why `node` (null: any node) should not be restarted now; null if it may. A rolling restart checks this before
 * each node. The node's own PostgreSQL may be in any state.
 */
export function whyNotRestart(
  state: ClusterState,
  observations: Observations,
  group: GroupView,
  node: MemberId | null,
): string | null {
  const members = [...state.members.values()];
  if (!group.hasLeader || members.length > 0 && state.phase.kind !== "open") {
    return describeService(state, observations, group).text;
  }
  return whyNoMajority(group, node) ?? whyNotSettled(state, observations, node);
}

/**
 * Returns why no PostgreSQL should be stopped now: an operation is in progress, or a member other than `node` does not
 * serve.
 */
export function whyNotSettled(state: ClusterState, observations: Observations, node: MemberId | null): string | null {
  const members = [...state.members.values()];
  return [
    whyUnderWay(state),
    ...members.map((one) => whyBusy(state, one)),
    ...members.filter(({ id }) => id !== node).map((one) => whyNotServing(state, one, observations)),
  ].find((why) => why !== null) ?? null;
}

function whyNoMajority(group: GroupView, node: MemberId | null): string | null {
  const { voters } = group;
  const reached = voters.filter(({ isReached }) => isReached);
  const left = node === null ? reached.length - 1 : reached.filter(({ id }) => id !== node).length;
  const needed = majorityOf(group);
  if (left >= needed) return null;
  const without = node === null ? "one more node" : voters.find(({ id }) => id === node)?.name ?? "it";
  return `Without ${without} there would be ${left} of ${voters.length} voting nodes, and ${needed} are needed`;
}

function whyUnderWay({ phase, members, upgrade }: ClusterState): string | null {
  if (upgrade && isUncommitted(upgrade)) return "A major upgrade is under way";
  if (phase.kind !== "open" && members.size > 0) return "No primary is open";
  return phase.kind === "open" && phase.handover !== null ? "A switchover is under way" : null;
}

function whyBusy(state: ClusterState, { id, order, leaving }: DataMember): string | null {
  if (leaving) return `${nameOf(state, id)} is being removed`;
  return order !== null && order.outcome === null ? `${nameOf(state, id)} has not finished its ${order.kind}` : null;
}

function whyNotServing(state: ClusterState, { id, away }: DataMember, observations: Observations): string | null {
  const seen = observations.get(id);
  if (away) return `pgraft is stopped on ${nameOf(state, id)}`;
  if (seen?.agent !== "alive") return `pgraft on ${nameOf(state, id)} does not answer`;
  const { report } = seen;
  if (report === null) return `${nameOf(state, id)} has not reported yet`;
  const { primary, state: server } = report;
  if (primary !== null) return primary.open ? report.agentRefused ?? null : `${nameOf(state, id)} is closed to clients`;
  if (server === "streaming") return null;
  return `PostgreSQL on ${nameOf(state, id)} ${
    server === "running" ? "does not stream yet" : `${server === "failed" ? "has" : "is"} ${server}`
  }`;
}

/** Answers for each member: is it the primary, and if not, why not? */
export function explainMembers(state: ClusterState, input: PolicyInput): PolicyFinding[] {
  return [...state.members.values()].toSorted((a, b) => a.id - b.id).map((member) =>
    explainMember(state, member, input)
  );
}

function explainMember(state: ClusterState, member: DataMember, input: PolicyInput): PolicyFinding {
  const { id } = member;
  const seen = input.observations.get(id) ?? null;
  const primary = currentPrimary(state);
  if (isSameCopy(primary, copyOf(state, id))) {
    return isOpen(state)
      ? say(id, "primary", `${nameOf(state, id)} is the primary`)
      : say(id, "taking_over", `${nameOf(state, id)} takes over and is not open yet`);
  }
  return explainIneligible(state, member, seen) ?? explainStandby(state, id, seen, input);
}

function isOpen({ phase }: ClusterState): boolean {
  return phase.kind === "open";
}

/** Returns the reason why a member cannot be chosen in its current state; null if it can. */
function explainIneligible(
  state: ClusterState,
  { id, tags, leaving, maintenance, stopped, incarnation, isRemote }: DataMember,
  seen: Observation | null,
): PolicyFinding | null {
  const name = nameOf(state, id);
  if (seen === null || seen.agent !== "alive") {
    const what = seen?.agent === "gone" ? "is gone" : "is silent";
    return say(id, "agent_lost", `${name} can't: its agent ${what}`);
  }
  if (state.upgrade?.kept?.id === id) {
    return say(id, "no_data", `${name} can't: it keeps the old version until pgraft ctl upgrade finish`);
  }
  if (leaving) return say(id, "leaving", `${name} can't: it is leaving`);
  if (stopped) {
    return say(
      id,
      "maintenance",
      `${name} is kept stopped, and a failover may need it: pgraft ctl nodes start ${argumentFor(state, id)}`,
    );
  }
  if (maintenance) return say(id, "maintenance", `${name} must not: it is in maintenance`);
  if (isRemote) return say(id, "remote", `${name} must not: it is in another site than the primary`);
  if (tags.nofailover) return say(id, "nofailover", `${name} must not: it has the tag nofailover`);
  const { report } = seen;
  if (!report) return say(id, "no_report", `${name} has not reported yet`);
  if (report.incarnation === null || report.position === null) {
    const why = report.trouble ?? `it is ${report.state}`;
    return say(id, "no_data", `${name} can't: it has no valid data (${why})`);
  }
  if (incarnation !== report.incarnation) return say(id, "not_entered", `${name} can't: its copy is not known yet`);
  return state.phase.kind === "sealing" && report.sealed !== state.phase.epoch
    ? say(id, "not_sealed", `${name} has not sealed yet: ${report.trouble}`)
    : null;
}

function explainStandby(
  state: ClusterState,
  id: MemberId,
  seen: Observation | null,
  { observations }: PolicyInput,
): PolicyFinding {
  const position = seen?.report?.position;
  if (!position) return say(id, "no_data", `${nameOf(state, id)} has no valid data`);
  const ahead = [...observations].find(([other, { report }]) =>
    other !== id && report?.position && state.members.has(other) && comparePositions(report.position, position) > 0
  );
  const where = formatPosition(position);
  const primary = currentPrimary(state);
  const holds = newestRule(state)?.standbys.some((copy) => copy.id === id)
    ? "it holds commits"
    : "it does not hold commits";
  if (primary) {
    return say(
      id,
      "standby",
      `${nameOf(state, id)} stands by at ${where}, ${holds}: ${nameOf(state, primary.id)} is the primary`,
    );
  }
  return ahead
    ? say(id, "behind", `${nameOf(state, id)} is at ${where}, and ${nameOf(state, ahead[0])} has more`)
    : say(id, "candidate", `${nameOf(state, id)} is at ${where}; nobody has more`);
}

function say(member: MemberId, code: string, text: string): PolicyFinding {
  return { member, code, text };
}
