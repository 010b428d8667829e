/**
 * This node's view of the cluster's service: whether it accepts writes, on which node, and if not, why. The policy's
 * assessment becomes a code, a sentence, and the number of nodes that may still fail. The API, the compatibility routes
 * and the metrics share it, so that they agree.
 *
 * @module
 */
import { formatLsn } from "../../base/mod.ts";
import { currentPrimary, type MemberId, newestGrant, newestRule, primaryId } from "../../pg/cluster/mod.ts";
import {
  type AgentReport,
  assessFaultTolerance,
  assessWritability,
  countLocalMembers,
  type FailoverOutlook,
  findPrimaryLinkFault,
  MIN_STALLED_MS,
  type NoFailoverReason,
  type PrimaryLinkFault,
  whyUnconfirmed,
  type Writability,
} from "../../pg/policy/mod.ts";
import type { RaftStatus } from "../../raft/mod.ts";
import type { Ha } from "../ha/ha.ts";
import { describeEpochEnd } from "../ha/history_messages.ts";
import { ASYNCHRONOUS_SUMMARY } from "../ha/policy_messages.ts";
import { Problem } from "../platform/http/problem.ts";
import type { RouteCall } from "../platform/http/route.ts";
import { describeFailoverRisk, describeSpareNodes, type Evidence, evidenceOf, quorumSize } from "./fault_tolerance.ts";
import { whyNotSettled } from "./preflight.ts";
import type { ClusterJson, ServiceJson } from "./schemas.ts";

/** The service status that a removed node reports. */
const REMOVED_SERVICE = {
  code: "no_quorum",
  writable: false,
  spare_nodes: 0,
  text: "This node was removed or replaced and cannot report the cluster status",
} as const;

/**
 * Describes the service that clients get now. Null before the node has joined, and in a cluster without PostgreSQL
 * while there is a leader.
 */
export function serviceStatusOf(ha: Ha, raft: RaftStatus): ServiceJson | null {
  // A removed node's stale view looks like a lost quorum. An operator who recovered from it would split the cluster.
  if (ha.node.stage === "removed") {
    const divergence = ha.node.providers.divergence();
    return divergence ? { ...REMOVED_SERVICE, text: `${REMOVED_SERVICE.text}. ${divergence}` } : REMOVED_SERVICE;
  }
  if (!ha.reports.isStarted) return null;

  const hasLeader = raft.leaderId !== 0;
  const hasDatabaseNodes = ha.state().members.size > 0;
  if (hasLeader && !hasDatabaseNodes) return null;
  return describeService(evidenceOf(ha, raft));
}

/** Returns a node's last report; null if its agent is unreachable. A stalled standby is not shown as streaming. */
export function liveReportOf(ha: Ha, id: number): AgentReport | null {
  const observations = ha.reports.observations();
  const { agent, report } = observations.get(id) ?? {};
  const isReachable = agent === "alive" || id === ha.node.id;
  if (!report || !isReachable) return null;

  // An idle stream is not enough, since there may be no WAL to send. The upstream must also contradict the standby.
  const isStreamIdle = report.following && report.following.silentMs >= MIN_STALLED_MS;
  const isStalled = isStreamIdle && whyUnconfirmed(observations, id) !== null;
  return isStalled ? { ...report, state: "running" } : report;
}

/**
 * The primary that a script may send clients to, or null. Without a Raft leader, this node may have missed a failover.
 */
export function openPrimaryOf(ha: Ha): number | null {
  const state = ha.state();
  const id = currentPrimary(state)?.id;
  if (id === undefined || state.phase.kind !== "open") return null;

  // The replicated state says that the primary accepts clients. Its own report must agree.
  const isOpen = liveReportOf(ha, id)?.primary?.open;
  return isOpen && ha.node.raft.leadership().leaderId !== 0 ? id : null;
}

/** A time in whole seconds since 1970. */
export function unixSeconds(atMs: number = Date.now()): number {
  return Math.floor(atMs / 1000);
}

/** Describes the cluster's availability to clients. What to do about it is left to the health findings. */
export function describeService(evidence: Evidence): ServiceJson {
  const { state, observations, group, nameOf, outlook } = evidence;
  const writability = assessWritability(state, observations, group);
  if (writability.kind !== "writable") {
    const { code, text } = describeOutage(writability, evidence);
    return { code, writable: false, spare_nodes: 0, text: outlook ? `${text}. ${describeOutlook(outlook)}` : text };
  }

  // These come first because the assessment below misses such faults, and would report spare nodes despite them.
  const linkFault = findPrimaryLinkFault(state, observations);
  if (linkFault) return describeLinkFault(linkFault, evidence);
  const risk = describeFailoverRisk(evidence);
  if (risk) {
    const text = `Writable on ${nameOf(writability.primary)}, but ${risk}`;
    return { code: "not_fault_tolerant", writable: true, spare_nodes: 0, text };
  }

  const { spareNodes, obstacle } = assessFaultTolerance(state, observations, group.voters);
  // A cluster that is not set up for automatic failover is not expected to tolerate a failure.
  const expectsFailover = countLocalMembers(state) > 1 && state.mode !== "off" && !state.paused;
  let code: ServiceCode = "writable";
  if (expectsFailover && spareNodes === 0 && obstacle) {
    code = obstacle.kind === "unknown" ? "fault_tolerance_unknown" : "not_fault_tolerant";
  }

  const tolerance = describeTolerance(state, code, spareNodes);
  return {
    code,
    writable: true,
    spare_nodes: spareNodes,
    text: `Writable on ${nameOf(writability.primary)}. ${tolerance}`,
  };
}

/** Describes a primary that is writable from this node, but not from everywhere. */
function describeLinkFault({ primary, from }: PrimaryLinkFault, { nameOf }: Evidence): ServiceJson {
  const names = from.map(nameOf).join(", ");
  const text = `Writable on ${nameOf(primary)}, but new connections to it fail from ${names}`;
  return { code: "connections_failing", writable: true, spare_nodes: 0, text };
}

/** Describes what a writable cluster survives. A setting that disables automatic failover takes precedence. */
function describeTolerance(state: Evidence["state"], code: ServiceCode, spareNodes: number): string {
  if (state.paused) return "Failover is paused";
  const replicatesAsynchronously = state.mode === "off" && state.members.size > 1;
  return replicatesAsynchronously ? ASYNCHRONOUS_SUMMARY : describeSpareNodes(code, spareNodes);
}

/** Whether clients can write, and if not, why. */
export const SERVICE_CODES = [
  "writable",
  /** Writable, but the loss of a node could stop writes. */
  "not_fault_tolerant",
  /** Writable, and the evidence that it would survive the loss of a node is missing or old. */
  "fault_tolerance_unknown",
  /** Established connections to the primary work, but some nodes cannot open new ones. */
  "connections_failing",
  /** Writable at the moment, but the contact with the primary keeps breaking off. */
  /** Commits wait for standbys that do not stream. */
  "commits_blocked",
  /** PostgreSQL serves, and clients can't log in. */
  "logins_refused",
  /** PostgreSQL refuses writes until a vacuum. */
  "wraparound",
  /** The primary's data or WAL disk is full. */
  "disk_full",
  /** There is a primary, but no recent evidence that it accepts writes. */
  "primary_unresponsive",
  /** No primary accepts clients, as during a failover or a major upgrade. */
  "no_primary",
  /** The database has not been created yet. */
  "no_database",
  /** A Raft election is in progress. */
  "no_leader",
  /** Too few Raft voters are reachable to form a quorum. */
  "no_quorum",
] as const;

export type ServiceCode = typeof SERVICE_CODES[number];

/**
 * Formats a result of `assessWritability`. Several kinds of result share one API code.
 *
 * The text must say no more than is known:
 * - "Not writable" needs evidence that no primary accepts writes. A node without a Raft leader has none: established
 *   sessions may still write, and the other nodes may have a leader.
 * - "Unreachable" and "unknown" leave open that the primary still serves some clients.
 * - "Reads work" means that only writes are affected.
 */
function describeOutage(
  claim: Writability,
  evidence: Evidence,
): { code: ServiceCode; text: string } {
  const { nameOf } = evidence;
  // Used only by the cases that have a primary.
  const name = "primary" in claim ? nameOf(claim.primary) : "";
  switch (claim.kind) {
    case "writable":
      return { code: "writable", text: `Writable on ${name}` };
    case "electing":
      return { code: "no_leader", text: "The cluster state is unknown: a Raft leader election is in progress" };
    case "no_quorum": {
      const { voters } = evidence.group;
      const missing = voters.filter(({ isReached }) => !isReached).map(({ id }) => nameOf(id));
      const names = missing.join(", ");
      return {
        code: "no_quorum",
        text:
          `The cluster state is unknown: ${voters.length - missing.length} of ${voters.length} nodes are reachable ` +
          `and a quorum requires ${quorumSize(voters)}; ${names} ${missing.length === 1 ? "is" : "are"} unreachable`,
      };
    }
    case "no_database":
      return {
        code: "no_database",
        text: "The database is not initialized yet" +
          (claim.bootstrapNode ? `: ${nameOf(claim.bootstrapNode)} is initializing it` : ""),
      };
    case "upgrading":
      return { code: "no_primary", text: "Not writable: a major upgrade is in progress" };
    case "no_usable_data":
      return { code: "no_primary", text: "Not writable: no node has a usable data directory" };
    case "choosing":
      return { code: "no_primary", text: "Not writable: a new primary is being selected" };
    case "open_failed":
      return { code: "no_primary", text: `Not writable. ${describeEpochEnd(claim.detail, nameOf)}` };
    case "promoting":
      return { code: "no_primary", text: `Not writable: ${name} is being promoted` };
    case "awaits_standby":
      return { code: "no_primary", text: `Not writable: the new primary ${name} is waiting for a synchronous standby` };
    case "unheard":
      return {
        code: "primary_unresponsive",
        text: `The primary ${name} is unreachable: pgraft on that node is not responding`,
      };
    case "no_commits":
      return {
        code: "primary_unresponsive",
        text: `The primary ${name} is unreachable for writes: no recent test commit has succeeded`,
      };
    case "stopped":
      return { code: "primary_unresponsive", text: `Not writable: PostgreSQL on the primary ${name} has stopped` };
    case "not_serving":
      return {
        code: "primary_unresponsive",
        text: `Write availability is unknown: ${name} has not confirmed that it is the primary`,
      };
    case "stalled":
      return {
        code: "primary_unresponsive",
        text: `Write availability of the primary ${name} is unknown. ${describeEpochEnd(claim.detail, nameOf)}`,
      };
    case "logins_unknown":
      return {
        code: "primary_unresponsive",
        text: `Write availability is unknown: the primary ${name} has not responded to a test login`,
      };
    case "no_new_connections":
      return {
        code: "connections_failing",
        text: `New connections to the primary ${name} fail from ${claim.from.map(nameOf).join(", ")}`,
      };
    case "closed":
      return { code: "no_primary", text: `Not writable: the primary ${name} is rejecting connections` };
    case "logins_refused":
      return { code: "logins_refused", text: `Clients cannot log in to the primary ${name}: ${claim.detail}` };
    case "system_error":
      return { code: "logins_refused", text: `Not writable: the primary ${name} has a system error. ${claim.detail}` };
    case "full":
      return {
        code: "logins_refused",
        text: `New clients cannot log in to the primary ${name}: all connection slots are in use`,
      };
    case "disk_full":
      return {
        code: "disk_full",
        text: `Writes that need disk space are failing: a disk of the primary ${name} is full`,
      };
    case "wraparound":
      return {
        code: "wraparound",
        text: `Reads work on ${name}, but writes are failing: PostgreSQL has run out of transaction IDs`,
      };
    case "commits_blocked":
      return {
        code: "commits_blocked",
        text: `Reads work on ${name}, but commits are waiting for synchronous standbys: ${claim.required} required, ` +
          `${claim.streaming} streaming`,
      };
  }
}

/** Each completes "No failover will start, because". */
const NO_FAILOVER_REASONS: Readonly<Record<NoFailoverReason, string>> = {
  paused: "failover is paused",
  uncovered: "acknowledged commits could be lost",
  no_successor: "no standby can take over",
  others_failed: "an earlier one did not fix the problem",
  away: "pgraft was stopped intentionally",
  reached_by_others: "other nodes still reach the primary",
  degrades: "the primary will continue without its standby",
  not_failed: "the primary is still running",
};

/** Says whether a failover will start, and when, in a sentence without a period. */
function describeOutlook(outlook: FailoverOutlook): string {
  switch (outlook.kind) {
    case "starting":
      return "A failover is starting";
    case "due":
      return `${describeDelay(outlook.inMs)}, unless the primary recovers`;
    case "due_unless_reconnected":
      return `${describeDelay(outlook.inMs)} if the standbys still cannot reach the primary`;
    case "blocked":
      return "The failover is waiting for a node that is known to have every acknowledged commit";
    case "leader_cut_off":
      return "The Raft leader cannot reach the primary, and may start a failover";
    case "none":
      return `No failover will start, because ${NO_FAILOVER_REASONS[outlook.why]}`;
  }
}

/** A deadline may have just passed without the leader having acted yet. */
function describeDelay(remainingMs: number): string {
  return `A failover starts in about ${Math.max(1, Math.ceil(remainingMs / 1000))} s`;
}

/** The command that recovers from a permanent loss of the quorum. In a second site, it keeps all nodes of that site. */
export function recoveryCommand({ secondSite }: Pick<Evidence, "secondSite">): string {
  return secondSite ? `pgraft recover --site ${secondSite}` : "pgraft recover";
}

/** The primary for `/v1/cluster`; null unless one is open, that is, promoted and accepting clients. */
export function primaryToJson(ha: Ha): ClusterJson["primary"] {
  const state = ha.state();
  // The grant's start LSN stands in until the primary reports.
  const grant = newestGrant(state);
  const primary = currentPrimary(state);
  if (state.phase.kind !== "open" || !grant || !primary) return null;

  const report = ha.reports.report(primary.id);
  return {
    id: primary.id,
    epoch: grant.epoch,
    timeline: grant.timeline,
    lsn: formatLsn(report?.primary?.flushLsn ?? grant.startLsn),
  };
}

/** Returns the open primary, after a linearizable read. Throws if there is none. */
export async function requirePrimaryId(ha: Ha, call: Pick<RouteCall, "deadline">): Promise<number> {
  const primary = primaryToJson(await ha.confirmedFor(call));
  if (primary) return primary.id;
  throw new Problem("conflict", "No primary is accepting connections; see pgraft ctl failover status");
}

/** How many of which standbys must flush a commit, for `/v1/cluster`; null if that has not been decided yet. */
export function syncToJson(ha: Ha): ClusterJson["sync"] {
  const state = ha.state();
  const rule = newestRule(state);
  if (!rule) return null;

  // Waiting for no standby is normal in asynchronous mode, and for a primary that is alone in its site.
  const shouldWaitForStandby = state.mode !== "off" && countLocalMembers(state) > 1;
  return {
    mode: state.mode,
    standbys: rule.standbys.map(({ id }) => id).toSorted((a, b) => a - b),
    required: rule.required,
    degraded: shouldWaitForStandby && rule.required === 0,
  };
}

/** Returns why no client can log in on the primary, or null. */
export function whyPrimaryRefusesLogins(ha: Ha): string | null {
  const id = primaryId(ha.state());
  return ha.reports.report(id)?.loginsRefused ?? null;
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
  return `Without ${without}, only ${remaining} of ${voters.length} voting nodes would remain, ` +
    `and a quorum requires ${quorumSize(voters)}`;
}
