/**
 * Describes why a cluster does not accept writes, as a code and a sentence for the API.
 *
 * @module
 */
import type { FailoverOutlook, NoFailoverReason, Writability } from "../../../pg/policy/mod.ts";
import { describeEpochEnd } from "../messages/history.ts";
import { type Evidence, quorumSize } from "./evidence.ts";

/** Whether clients can write, and if not, why. */
export const SERVICE_CODES = [
  "writable",
  /** Writable, but the loss of a node could stop writes. */
  "unprotected",
  /** Writable, and the evidence that it would survive the loss of a node is missing or old. */
  "protection_unknown",
  /** Established connections to the primary work, but some nodes cannot open new ones. */
  "connections_fail",
  /** Writable at the moment, but the contact with the primary keeps breaking off. */
  "intermittent",
  /** Commits wait for standbys that do not stream. */
  "commits_wait",
  /** PostgreSQL serves, and clients can't log in. */
  "logins_refused",
  /** PostgreSQL refuses writes until a vacuum. */
  "wraparound",
  /** The primary's data or WAL disk is full. */
  "disk_full",
  /** There is a primary, but no recent evidence that it accepts writes. */
  "primary_silent",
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
export function describeOutage(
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
        code: "primary_silent",
        text: `The primary ${name} is unreachable: pgraft on that node is not responding`,
      };
    case "no_commits":
      return {
        code: "primary_silent",
        text: `The primary ${name} is unreachable for writes: no recent test commit has succeeded`,
      };
    case "stopped":
      return { code: "primary_silent", text: `Not writable: PostgreSQL on the primary ${name} has stopped` };
    case "not_serving":
      return {
        code: "primary_silent",
        text: `Write availability is unknown: ${name} has not confirmed that it is the primary`,
      };
    case "stalled":
      return {
        code: "primary_silent",
        text: `Write availability of the primary ${name} is unknown. ${describeEpochEnd(claim.detail, nameOf)}`,
      };
    case "logins_unknown":
      return {
        code: "primary_silent",
        text: `Write availability is unknown: the primary ${name} has not responded to a test login`,
      };
    case "no_new_connections":
      return {
        code: "connections_fail",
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
      return { code: "disk_full", text: `Not writable: a disk of the primary ${name} is full` };
    case "wraparound":
      return {
        code: "wraparound",
        text: `Reads work on ${name}, but writes are failing: PostgreSQL has run out of transaction IDs`,
      };
    case "commits_wait":
      return {
        code: "commits_wait",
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
export function describeOutlook(outlook: FailoverOutlook): string {
  switch (outlook.kind) {
    case "starting":
      return "A failover is starting";
    case "due":
      return `${describeDelay(outlook.inMs)}, unless the primary recovers`;
    case "due_unless_reconnected":
      return `${describeDelay(outlook.inMs)} if the standbys still cannot reach the primary`;
    case "blocked":
      return "The failover is waiting for a node that is known to have every acknowledged commit";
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
