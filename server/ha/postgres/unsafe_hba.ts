/**
 * Detects pg_hba changes that PostgreSQL would accept although they are mistakes: a misspelled user or database, or
 * rules that lock out every client.
 *
 * @module
 */
import { didYouMean, editDistance, findNearestWord, ipBytes } from "../../../base/mod.ts";
import type { NamedHbaRule } from "../../../pg/cluster/mod.ts";
import { isInNetwork, type ParsedHbaRule, parseNamedHba } from "../../../pg/protocol/mod.ts";

const HBA_KEYWORDS = ["all", "replication", "sameuser", "samerole", "samegroup"];
const HBA_METHODS = "trust reject scram-sha-256 md5 password gss ident peer ldap radius cert pam oauth".split(" ");

/** What the pg_hba rules are compared with. */
export interface HbaSurroundings {
  readonly hasTls: boolean;
  /** Null if PostgreSQL could not be asked. */
  readonly catalog: Readonly<Record<"databases" | "users", readonly string[]>> | null;
  /** The hosts of the routers, from which PostgreSQL sees their clients come. */
  readonly routers: readonly string[];
}

/** The names in a rule that no database or role has. Groups, files and patterns are not judged. */
function unknownNames(
  rule: ParsedHbaRule,
  field: "databases" | "users",
  { catalog }: HbaSurroundings,
): ParsedHbaRule["users"] {
  return rule[field].filter(({ text }) =>
    catalog && !/^[+@/]/.test(text) && !HBA_KEYWORDS.includes(text) && !catalog[field].includes(text)
  );
}

/** Whether the rules let any client in over TCP, and through a router if there is one. */
export function admitsSomebody(rules: readonly NamedHbaRule[], around: HbaSurroundings): boolean {
  const isAll = (names: ParsedHbaRule["users"]): boolean =>
    names.some(({ text, isQuoted }) => text === "all" && !isQuoted);
  const origins = around.routers.flatMap((host) => host.startsWith("127.") ? [host, "127.0.0.1"] : host).map(ipBytes);
  const parsed = parseNamedHba(rules).filter((rule) =>
    (["databases", "users"] as const).every((field) => unknownNames(rule, field, around).length < rule[field].length)
  );
  return [...around.hasTls ? ["hostnossl"] : [], "hostssl"].some((unfit) =>
    (origins.length > 0 ? origins : [null]).some((origin) => {
      for (const { type, databases, users, address, method } of parsed) {
        const isNetwork = address.kind === "network";
        if (type === unfit || isNetwork && origin && !isInNetwork(origin, address.address, address.mask)) continue;
        if (method !== "reject" && databases.some(({ text }) => text !== "replication")) return true;
        const isCertain = address.kind === "all" || isNetwork && origin !== null;
        if (method === "reject" && isCertain && isAll(databases) && isAll(users)) return false;
      }
      return false;
    })
  );
}

/** Says why a change of the rules is refused; null if it is not. */
export function findRulesTrap(
  current: readonly NamedHbaRule[],
  next: readonly NamedHbaRule[],
  around: HbaSurroundings,
): string | null {
  for (const rule of parseNamedHba(next.filter((one) => !current.some(({ rule }) => rule === one.rule)))) {
    for (const field of ["databases", "users"] as const) {
      for (const { text, isQuoted } of unknownNames(rule, field, around)) {
        const meant = ["all", ...around.catalog?.[field] ?? []].find((one) => editDistance(one, text) === 1);
        if (!meant || isQuoted) continue;
        return `${text} is none of the ${field}${didYouMean(meant)}? If it is yet to be made, put it in double quotes`;
      }
    }
  }
  if (admitsSomebody(next, around) || !admitsSomebody(current, around)) return null;
  const routers = around.routers.length === 0 ? "" : `, also from the routers at ${around.routers.join(", ")}`;
  return `No client could log in by these pg_hba rules: keep one that admits an existing user${routers}`;
}

/** Adds the nearest method to PostgreSQL's refusal of a rule. */
export function withNearestMethod(why: string): string {
  const [, method] = /invalid authentication method "([^"]+)"/.exec(why) ?? [];
  return why + didYouMean(method ? findNearestWord(method, HBA_METHODS) : null);
}
