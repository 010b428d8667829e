/**
 * Generates pg_hba.conf and pg_ident.conf. These files are also how pgraft fences a server: the user's rules apply only
 * while it is open.
 *
 * @module
 */
import type { NamedHbaRule } from "../../cluster/mod.ts";
import { LOGIN_CHECK_ROLE } from "../../protocol/mod.ts";
import { InstanceError } from "../host/errors.ts";
import type { InstanceOptions } from "../host/options.ts";

/** The first line of every file that pgraft fully owns. */
export const OWNED_FILE_MARK = "# Written by pgraft, which undoes changes.";

/** The map of those who may log in as the superuser over the socket. */
export const SUPERUSER_MAP = "pgraft";
/** Begins a rule that adds every user of the system to that map. */
export const EVERYBODY_MAP = `map ${SUPERUSER_MAP} /^ `;
const MAP_WORD = /^map(?:\s+|$)/;

/** The first version of PostgreSQL whose pg_ident.conf knows `all`. */
export const IDENT_ALL_MAJOR = 16;

/**
 * Whom a server admits.
 *
 * - `closed`: only the agent and the other members.
 * - `repair`: also this process's OS user, as any role on the local socket, to fix a primary that cannot be opened.
 * - `open`: the agent, the other members, and whomever the user's rules admit.
 */
export type HbaAccess = "closed" | "repair" | "open";

/** The options that determine pg_hba.conf. */
export type HbaOptions = Pick<InstanceOptions, "superuser" | "replicationUser" | "tls" | "hbaRules">;

/** Quotes a name so that it is never read as a keyword. Embedded quotes are dropped. */
function quoteName(name: string): string {
  return `"${name.replaceAll('"', "")}"`;
}

/**
 * Formats pg_hba.conf. The first matching line wins, so pgraft's lines come first, where no rule of the user can lock
 * out the agent or a standby.
 */
export function formatHba(options: HbaOptions, admission: HbaAccess): string {
  // `+` matches every role in the group, and each member of the cluster has one.
  const user = `+${quoteName(options.replicationUser)}`;
  const kind = options.tls ? "hostssl" : "host";
  const lines = [
    OWNED_FILE_MARK,
    `local all ${quoteName(options.superuser)} peer map=${SUPERUSER_MAP}`,
    `${kind} replication ${user} all scram-sha-256`,
    // pg_rewind needs an ordinary SQL connection.
    `${kind} postgres ${user} all scram-sha-256`,
    `host replication ${user} all reject`,
    // Keep a user's rule such as "host all all" from giving these roles more access.
    `host all ${user} all reject`,
  ];
  if (admission === "repair") lines.push(`local all all peer map=${SUPERUSER_MAP}`);
  if (admission === "open") {
    lines.push(
      `host postgres ${LOGIN_CHECK_ROLE} all scram-sha-256`,
      `host all ${LOGIN_CHECK_ROLE} all reject`,
      ...options.hbaRules.filter((rule) => !isMap(rule)).flatMap(formatRule),
    );
  }
  return `${lines.join("\n")}\n`;
}

function formatRule({ name, rule }: NamedHbaRule): string[] {
  if (!isOneLine({ name, rule })) {
    throw new InstanceError(
      "bad_setting",
      `The pg_hba rule "${name}" has more than one line. Use a separate rule for each line`,
    );
  }
  return [`# ${name.replaceAll(/[\r\n]/g, " ")}`, rule];
}

/** Whether a rule is `map` followed by a line for pg_ident.conf. One list holds both files, so they change together. */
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
  osUser: string,
  admission: HbaAccess,
  roles: readonly string[] = [],
): string {
  const users = new Set([osUser, "root"]);
  const superuser = quoteName(options.superuser);
  const lines = [...users].map((user) => `${SUPERUSER_MAP} ${quoteName(user)} ${superuser}\n`);
  if (admission === "open") lines.push(formatMaps(options.hbaRules));
  if (admission === "repair") {
    // A name that the file's syntax can't express is left out.
    const named = roles.filter((role) => !/["\\\r\n]/.test(role)).map(quoteName);
    const mapped = options.binaries.major >= IDENT_ALL_MAJOR ? ["all"] : named;
    for (const role of mapped) {
      lines.push(`${SUPERUSER_MAP} ${quoteName(osUser)} ${role}\n`);
    }
  }
  return `${OWNED_FILE_MARK}\n${lines.join("")}`;
}

/** Whether the rule has no line break. */
export function isOneLine({ rule }: NamedHbaRule): boolean {
  return !/[\r\n]/.test(rule);
}

/** Redacts an error of PostgreSQL that quotes a rule, which may contain an LDAP or RADIUS password. */
export function withoutPasswords(why: string): string {
  const mayQuoteSecret = /passw|secret|name=value/i.test(why);
  // PostgreSQL prints the offending text either in quotes or after "not in name=value format: ".
  return mayQuoteSecret ? why.replace(/".*"|(?<=format: ).*/s, "…") : why;
}
