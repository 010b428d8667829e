/**
 * Values that PostgreSQL or pgraft would accept, although they lock every client out or do nothing.
 *
 * @module
 */
import { didYouMean, editDistance, findNearestWord, ipBytes } from "../../../base/mod.ts";
import type { NamedHbaRule } from "../../../pg/cluster/mod.ts";
import { fixedSettings } from "../../../pg/instance/mod.ts";
import { isInNetwork, type ParsedHbaRule, parseNamedHba } from "../../../pg/protocol/mod.ts";

/** A shorter limit is nearly always a number of seconds without its unit, and ends what a driver sends first. */
const MIN_TIMEOUT_MS = 100;
const TIMEOUT = /^(?:(?:statement|transaction|idle_session|idle_in_transaction_session)_|router\.idle_)timeout$/;
/** A list must have one of these, or libpq, the standbys and most drivers can't agree with the server. */
const USUAL_TLS: Readonly<Record<string, RegExp>> = {
  ssl_tls13_ciphers: /^$|_GCM_|CHACHA20/i,
  ssl_groups: /X25519(?!\w)|prime256v1|secp(?:256|384|521)r1|P-(?:256|384|521)/i,
  ssl_ecdh_curve: /X25519|prime256v1|secp(?:256|384|521)r1/i,
  ssl_max_protocol_version: /^$|1\.[23]/,
};
/** A router's new sessions wait for a moment also while all is well. */
const MIN_WAITING = 10;
const HBA_KEYWORDS = ["all", "replication", "sameuser", "samerole", "samegroup"];
const HBA_METHODS = "trust reject scram-sha-256 md5 password gss ident peer ldap radius cert pam oauth".split(" ");

/** Says why a new value of a parameter or setting is refused; null if it is not. */
export function findValueTrap(name: string, value: string): string | null {
  const [, number = "0", unit] = /^\s*([\d.]+)\s*(ms|us)?\s*$/.exec(value) ?? [];
  const ms = Number(number) / (unit === "us" ? 1000 : 1);
  if (TIMEOUT.test(name) && ms > 0 && ms < MIN_TIMEOUT_MS) {
    return `${name} = ${value} is less than ${MIN_TIMEOUT_MS} ms, and would cut every client off: give a unit, as in ${number}s`;
  }
  if (/^(?:pre|post)_auth_delay$/.test(name) && value !== "0") {
    return `${name} is for debuggers, and holds up every login`;
  }
  if (
    name === "router.max_waiting" && Number(value) < MIN_WAITING ||
    name === "router.wait_timeout" && /^\d\d?ms$/.test(value)
  ) {
    return `${name} = ${value} would turn clients away while all is well: allow ${MIN_WAITING} sessions and ${MIN_TIMEOUT_MS} ms at least`;
  }
  if (USUAL_TLS[name]?.test(value) === false) {
    return `${name} = ${value} has nothing that usual clients offer, so none could connect`;
  }
  if (name === "default_transaction_isolation" && /serializable/i.test(value)) {
    return `${name} = ${value} makes every statement on a standby fail: set it for the application with ALTER ROLE`;
  }
  if (/^transaction_(?:read_only|isolation|deferrable)$/.test(name)) {
    return `${name} would do nothing${didYouMean(`default_${name}`)}`;
  }
  const fixed = fixedSettings({ parameters: new Map([[name, value]]), least: new Map(), major: 0 }).get(name) ?? value;
  return fixed === value ? null : `${name} would stay ${fixed}, which pgraft needs at least`;
}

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
