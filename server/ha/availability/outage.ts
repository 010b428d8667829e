/**
 * Describes why a cluster does not accept writes, as a code and a sentence for the API.
 *
 * @module
 */
import type { Writability } from "../../../pg/policy/mod.ts";
import { describeEpochEnd } from "../messages/history.ts";
import { type Evidence, quorumSize } from "./evidence.ts";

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
 * - "Not writable" needs evidence that no primary accepts writes.
 * - "Unreachable" and "Not known to be writable" leave open that the primary still serves some clients.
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
      return { code: "no_leader", text: "Not writable: the nodes elect a leader" };
    case "no_quorum": {
      const { voters } = evidence.group;
      const missing = voters.filter(({ isReached }) => !isReached).map(({ id }) => nameOf(id));
      const names = missing.join(", ");
      return {
        code: "no_quorum",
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
        text: `Reads work on ${name}, commits wait: ` +
          `${claim.required} standbys must confirm them and ${claim.streaming} stream`,
      };
  }
}

/** The command that recovers from a permanent loss of the quorum. In a second site, it keeps all nodes of that site. */
export function recoveryCommand({ secondSite }: Pick<Evidence, "secondSite">): string {
  return secondSite ? `pgraft recover --site ${secondSite}` : "pgraft recover";
}
