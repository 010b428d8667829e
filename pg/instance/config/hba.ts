import type { NamedHbaRule } from "../../cluster/mod.ts";
import type { InstanceOptions } from "../host/data_dir.ts";
import { InstanceError } from "../host/errors.ts";

/** The text of pg_hba.conf and pg_ident.conf. */

/** The first line of every file that pgraft fully owns. */
export const OWNED_FILE_MARK = "# Written by pgraft, which undoes changes.";

/** The map of those who may log in as the superuser over the socket. */
export const SUPERUSER_MAP = "pgraft";
/** Begins a rule that adds every user of the system to that map. */
export const EVERYBODY_MAP = `map ${SUPERUSER_MAP} /^ `;
const MAP_WORD = /^map(?:\s+|$)/;

/** The role with which the agent checks that clients can log in. It has no privilege. */
export const LOGIN_CHECK_ROLE = "pgraft_login_check";

/** The first version of PostgreSQL whose pg_ident.conf knows `all`. */
export const IDENT_ALL_MAJOR = 16;

/** Whom a server admits. `repair` is closed, but this process's OS user may log in as any role on the socket (R22). */
export type Admission = "closed" | "repair" | "open";

/** The options that determine pg_hba.conf. */
export type HbaOptions = Pick<InstanceOptions, "superuser" | "replicationUser" | "tls" | "hbaRules">;
/** A whole set of pg_hba rules. */
export interface HbaRuleSet {
  /** The version of the cluster's configuration that has these rules; 0 for the node's own file. */
  readonly version: number;
  readonly rules: readonly NamedHbaRule[];
}

/** Why PostgreSQL rejects the user's pg_hba rules. */
export interface RulesFault {
  readonly why: string;
  /** Whether no client can log in, because there are no earlier rules to fall back to. */
  readonly isShut: boolean;
}

/** The users' rules for pg_hba. */
export interface UserRules {
  /** The configured rules. */
  wanted: HbaRuleSet;
  /** The last set that PostgreSQL accepted; null for none. */
  accepted: HbaRuleSet | null;
  /** Why the configured rules were rejected; null if they are valid or unchecked. */
  fault: RulesFault | null;
}
function quoteName(name: string): string {
  return `"${name.replaceAll('"', "")}"`;
}

/**
 * Formats pg_hba.conf.
 *
 * Closed (R22, R25), it admits only the agent over the local socket, and replication. The two lines with a password are
 * for standbys and, to one database, for pg_rewind. Open, it adds the user's rules after these.
 */
export function formatHba(options: HbaOptions, hba: Admission): string {
  // The members' own roles, by their group.
  const user = `+${quoteName(options.replicationUser)}`;
  const kind = options.tls ? "hostssl" : "host";
  const lines = [
    OWNED_FILE_MARK,
    `local all ${quoteName(options.superuser)} peer map=${SUPERUSER_MAP}`,
    `${kind} replication ${user} all scram-sha-256`,
    `${kind} postgres ${user} all scram-sha-256`,
    `host replication ${user} all reject`,
    // Keep a user's rule such as "host all all" from giving these roles more access.
    `host all ${user} all reject`,
  ];
  if (hba === "repair") lines.push(`local all all peer map=${SUPERUSER_MAP}`);
  if (hba === "open") {
    lines.push(
      `host postgres ${LOGIN_CHECK_ROLE} all scram-sha-256`,
      `host all ${LOGIN_CHECK_ROLE} all reject`,
      ...options.hbaRules.filter((one) => !isMap(one)).flatMap(formatRule),
    );
  }
  return `${lines.join("\n")}\n`;
}

function formatRule({ name, rule }: NamedHbaRule): string[] {
  if (/[\r\n]/.test(rule)) {
    throw new InstanceError("bad_setting", `The pg_hba rule "${name}" has more than one line: write one rule for each`);
  }
  return [`# ${name.replaceAll(/[\r\n]/g, " ")}`, rule];
}

/** Whether a rule is the word `map` and a line of pg_ident.conf. The two files change together, so they are one list. */
export function isMap({ rule }: NamedHbaRule): boolean {
  return MAP_WORD.test(rule);
}

/** The lines of pg_ident.conf among the rules. */
export function formatMaps(rules: readonly NamedHbaRule[]): string {
  return rules.filter(isMap).map(({ rule }) => `${rule.replace(MAP_WORD, "")}\n`).join("");
}

/** Formats pg_ident.conf. It maps this process's user to the superuser, and root too, who could become that user. */
export function formatIdent(
  options: InstanceOptions,
  ownUser: string,
  hba: Admission,
  roles: readonly string[] = [],
): string {
  const users = new Set([ownUser, "root"]);
  const superuser = quoteName(options.superuser);
  const lines = [...users].map((user) => `${SUPERUSER_MAP} ${quoteName(user)} ${superuser}\n`);
  if (hba === "open") lines.push(formatMaps(options.hbaRules));
  if (hba === "repair") {
    // A name that the file's syntax can't express is left out.
    const named = roles.filter((role) => !/["\\\r\n]/.test(role)).map(quoteName);
    for (const role of options.binaries.major >= IDENT_ALL_MAJOR ? ["all"] : named) {
      lines.push(`${SUPERUSER_MAP} ${quoteName(ownUser)} ${role}\n`);
    }
  }
  return `${OWNED_FILE_MARK}\n${lines.join("")}`;
}
/**
 * The user's rules for an open server. A new primary must not wait for validation, so without an accepted set,
 * unchecked rules are written as they are.
 */
export function rulesToOpen({ accepted, fault, wanted }: UserRules): readonly NamedHbaRule[] {
  if (accepted !== null) return accepted.rules;
  // One bad map would make PostgreSQL ignore all maps, and so lock the agent out.
  return fault === null && wanted.rules.every(isOneLine) ? wanted.rules.filter((one) => !isMap(one)) : [];
}

/** Whether the rule has no line break. */
export function isOneLine({ rule }: NamedHbaRule): boolean {
  return !/[\r\n]/.test(rule);
}

/** PostgreSQL's error quotes the rejected rule, which may contain an LDAP or RADIUS password. */
export function withoutPasswords(why: string): string {
  return /passw|secret|name=value/i.test(why) ? why.replace(/".*"|(?<=format: ).*/s, "…") : why;
}
