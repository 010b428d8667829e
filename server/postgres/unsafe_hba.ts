/**
 * Detects pg_hba changes that PostgreSQL would accept although they are mistakes: a misspelled user or database, or
 * rules that lock out every client.
 *
 * @module
 */
import { didYouMean, editDistance, findNearestWord, ipBytes } from "../../base/mod.ts";
import type { NamedHbaRule } from "../../pg/cluster/mod.ts";
import { isInNetwork, type ParsedHbaRule, parseNamedHba } from "../../pg/protocol/mod.ts";

const HBA_KEYWORDS = ["all", "replication", "sameuser", "samerole", "samegroup"];
const NAME_FIELDS = ["databases", "users"] as const;
const HBA_METHODS = "trust reject scram-sha-256 md5 password gss ident peer ldap radius cert pam oauth".split(" ");

/** What the pg_hba rules are compared with. */
export interface HbaCheckContext {
  readonly hasTls: boolean;
  /** Null if PostgreSQL could not be asked. */
  readonly catalog: Readonly<Record<"databases" | "users", readonly string[]>> | null;
  /** The hosts of the routers, from which PostgreSQL sees their clients come. */
  readonly routers: readonly string[];
}

/** The names in a rule that no database or role has. Keywords, +groups, @files and /patterns are skipped. */
function unknownNames(
  rule: ParsedHbaRule,
  field: "databases" | "users",
  { catalog }: HbaCheckContext,
): ParsedHbaRule["users"] {
  // Without a catalog, assume that every name exists, so that rules can be changed while PostgreSQL is down.
  if (!catalog) return [];
  return rule[field].filter(({ text }) => {
    const isPlainName = !/^[+@/]/.test(text) && !HBA_KEYWORDS.includes(text);
    return isPlainName && !catalog[field].includes(text);
  });
}

/** Whether the rules let any client in over TCP, and through a router if there is one. */
export function admitsAnyClient(rules: readonly NamedHbaRule[], context: HbaCheckContext): boolean {
  // A rule that names only unknown databases, or only unknown users, matches nobody.
  const effective = parseNamedHba(rules).filter((rule) =>
    NAME_FIELDS.every((field) => unknownNames(rule, field, context).length < rule[field].length)
  );
  return admitsAnyHost(effective, context.routers, context.hasTls);
}

/** Whether the rules may admit a client from one of these hosts. What only PostgreSQL can resolve counts as a match. */
export function admitsAnyHost(rules: readonly ParsedHbaRule[], routers: readonly string[], hasTls: boolean): boolean {
  const plainRules = rules.filter(({ type }) => type !== "hostssl");
  const tlsRules = hasTls ? rules.filter(({ type }) => type !== "hostnossl") : [];

  // Linux connects to every loopback address from 127.0.0.1.
  const hosts = routers.flatMap((host) => host.startsWith("127.") ? [host, "127.0.0.1"] : host);
  // Without routers, clients may connect from anywhere, so the address is unknown.
  const origins = hosts.length > 0 ? hosts.map(ipBytes) : [null];
  return origins.some((origin) => admitsFrom(tlsRules, origin) || admitsFrom(plainRules, origin));
}

/** Whether a rule admits some client from an address, before another rejects them all. Null is an unknown address. */
function admitsFrom(rules: readonly ParsedHbaRule[], origin: Uint8Array | null): boolean {
  for (const { databases, users, address, method } of rules) {
    const isComparable = address.kind === "network" && origin !== null;
    if (isComparable && !isInNetwork(origin, address.address, address.mask)) continue;

    if (method === "reject") {
      // The first matching rule decides. A reject hides the later rules only if it certainly matches every login.
      const surelyMatches = isComparable || address.kind === "all";
      if (surelyMatches && includesAll(databases) && includesAll(users)) return false;
    } else if (databases.some(({ text }) => text !== "replication")) {
      // A rule for replication alone admits no application.
      return true;
    }
  }
  return false;
}

function includesAll(names: ParsedHbaRule["users"]): boolean {
  return names.some(({ text, isQuoted }) => text === "all" && !isQuoted);
}

/** Reports an unknown name that is one edit away from a known one. Quoting a name skips the check. */
function findTypo(rule: ParsedHbaRule, context: HbaCheckContext): string | null {
  for (const field of NAME_FIELDS) {
    const existing = context.catalog?.[field] ?? [];
    for (const { text, isQuoted } of unknownNames(rule, field, context)) {
      const similar = ["all", ...existing].find((name) => editDistance(name, text) === 1);
      if (!similar || isQuoted) continue;
      return `${text} is not one of the existing ${field}${didYouMean(similar)}? If you will create it later, ` +
        "enclose the name in double quotes";
    }
  }
  return null;
}

/** Says why a change of the rules is refused; null if it is not. */
export function whyUnsafeHbaChange(
  current: readonly NamedHbaRule[],
  next: readonly NamedHbaRule[],
  context: HbaCheckContext,
): string | null {
  const added = next.filter(({ rule }) => !current.some((old) => old.rule === rule));
  for (const rule of parseNamedHba(added)) {
    const typo = findTypo(rule, context);
    if (typo !== null) return typo;
  }

  // If the current rules admit nobody either, the change makes nothing worse.
  if (admitsAnyClient(next, context) || !admitsAnyClient(current, context)) return null;
  const routers = context.routers.length === 0 ? "" : `, including from the routers at ${context.routers.join(", ")}`;
  return "No client could log in with these pg_hba rules: " +
    `keep a rule that allows an existing user to connect${routers}`;
}

/** Appends a suggestion to PostgreSQL's error for a misspelled method, which it names only in the text. */
export function withNearestMethod(why: string): string {
  const [, method] = /invalid authentication method "([^"]+)"/.exec(why) ?? [];
  return why + didYouMean(method ? findNearestWord(method, HBA_METHODS) : null);
}
