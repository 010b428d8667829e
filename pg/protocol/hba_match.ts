/**
 * Evaluates pg_hba rules outside the server. Role membership, host names, regular expressions and included files cannot
 * be resolved here, so matching is three-valued, and callers must allow for both outcomes of `maybe`.
 *
 * @module
 */
import { ipText } from "../../base/mod.ts";
import type { HbaAddress, HbaToken, ParsedHbaRule } from "./hba.ts";

/** Whether a rule matches. `maybe` means that only the server can decide. */
export type HbaMatch = "yes" | "no" | "maybe";

/** The user and database from the startup packet. */
export interface HbaLogin {
  readonly user: string;
  readonly database: string;
  /** Whether this is a physical replication connection, which has no database. */
  readonly isPhysical: boolean;
}

/** An address as the server would see it. */
export interface HbaOrigin {
  readonly address: Uint8Array;
  /** Whether the address is one of the server's own. */
  readonly isSameHost: HbaMatch;
  /** Whether the address is in one of the server's subnets. */
  readonly isSameNet: HbaMatch;
}

/** Everything that a rule matches on, except the address. */
export interface HbaConnection {
  readonly encryption: "none" | "tls" | "gss";
  readonly login: HbaLogin;
}

/** The rule that matches an address first; undefined for none. */
export type FirstMatch = ParsedHbaRule | undefined;

/** Lists each rule that may be the first to match, followed by undefined if it is possible that none does. */
export function possibleMatches(
  rules: readonly ParsedHbaRule[],
  connection: HbaConnection,
  origin: HbaOrigin,
): FirstMatch[] {
  const matches: FirstMatch[] = [];
  for (const rule of rules) {
    const match = allOf(matchConnection(rule, connection), matchHbaAddress(rule.address, origin));
    if (match !== "no") matches.push(rule);
    if (match === "yes") return matches;
  }
  return [...matches, undefined];
}

/** Matches all of a rule except its address. */
export function matchConnection(rule: ParsedHbaRule, connection: HbaConnection): HbaMatch {
  const { encryption, login } = connection;
  const types = [
    "host",
    encryption === "tls" ? "hostssl" : "hostnossl",
    encryption === "gss" ? "hostgssenc" : "hostnogssenc",
  ];
  if (!types.includes(rule.type)) return "no";
  return allOf(
    anyOf(rule.databases, (token) => matchDatabase(token, login)),
    anyOf(rule.users, (token) => matchUser(token, login)),
  );
}

function matchDatabase(token: HbaToken, { user, database, isPhysical }: HbaLogin): HbaMatch {
  const keyword = keywordOf(token);
  // Physical replication matches only `replication`, not even `all`.
  if (isPhysical) {
    if (keyword === "replication") return "yes";
    return isFileReference(token) ? "maybe" : "no";
  }
  if (keyword === "all") return "yes";
  if (keyword === "replication") return "no";
  if (keyword === "sameuser") return user === database ? "yes" : "no";
  // A role is a member of itself. Any other membership is known only to the server.
  if (keyword === "samerole" || keyword === "samegroup") return user === database ? "yes" : "maybe";
  return matchName(token, database);
}

function matchUser(token: HbaToken, login: HbaLogin): HbaMatch {
  const keyword = keywordOf(token);
  if (keyword === "all") return "yes";
  // "+role" matches the role itself and its members, which only the server knows.
  if (keyword?.startsWith("+")) return keyword.slice(1) === login.user ? "yes" : "maybe";
  return matchName(token, login.user);
}

/** The token's text if it can have a special meaning; null if quotes make it a plain name. */
function keywordOf(token: HbaToken): string | null {
  return token.isQuoted ? null : token.text;
}

/** Whether the token is `@file`, which stands for the names in another file. */
function isFileReference(token: HbaToken): boolean {
  return !token.isQuoted && token.text.startsWith("@");
}

function matchName(token: HbaToken, name: string): HbaMatch {
  // A leading slash marks a regular expression from PostgreSQL 16 on, and is part of a plain name before.
  const mayBeRegex = token.text.startsWith("/");
  if (mayBeRegex || isFileReference(token)) return "maybe";
  return token.text === name ? "yes" : "no";
}

/** Checks whether an address matches a rule's address field. */
export function matchHbaAddress(rule: HbaAddress, origin: HbaOrigin): HbaMatch {
  switch (rule.kind) {
    case "all":
      return "yes";
    case "samehost":
      return origin.isSameHost;
    case "samenet":
      return origin.isSameNet;
    case "unknown":
      return "maybe";
    case "network":
      return isInNetwork(origin.address, rule.address, rule.mask) ? "yes" : "no";
  }
}

/** Whether an address is in a network; false across IPv4 and IPv6. `mask` must be as long as `network`. */
export function isInNetwork(address: Uint8Array, network: Uint8Array, mask: Uint8Array): boolean {
  return address.length === network.length &&
    address.every((byte, index) => ((byte ^ (network[index] ?? 0)) & (mask[index] ?? 0)) === 0);
}

/** Whether a rule is only for 127.0.0.1 or ::1. */
export function isLocalhost(rule: HbaAddress): boolean {
  if (rule.kind !== "network") return false;
  const isSingleHost = rule.mask.at(-1) === 255;
  return isSingleHost &&
    ["127.0.0.1", "0:0:0:0:0:0:0:1"].includes(ipText(rule.address));
}

/** Three-valued AND. */
function allOf(...results: readonly HbaMatch[]): HbaMatch {
  if (results.includes("no")) return "no";
  return results.includes("maybe") ? "maybe" : "yes";
}

/** Three-valued OR over the tokens of one field. */
function anyOf(tokens: readonly HbaToken[], match: (token: HbaToken) => HbaMatch): HbaMatch {
  const results = tokens.map(match);
  if (results.includes("yes")) return "yes";
  return results.includes("maybe") ? "maybe" : "no";
}

/** Whether a rule certainly matches every login that a later one would, so that the later one has no effect. */
export function hidesRule(first: ParsedHbaRule, later: ParsedHbaRule): boolean {
  const coversType = first.type === "host" || first.type === later.type;
  return coversType &&
    coversAddress(first.address, later.address) &&
    later.databases.every((database) => coversToken(first.databases, database)) &&
    later.users.every((user) => coversToken(first.users, user));
}

/** Whether a field's tokens certainly match every name that the given token matches. */
function coversToken(tokens: readonly HbaToken[], { text, isQuoted }: HbaToken): boolean {
  if (tokens.some((token) => token.text === text && token.isQuoted === isQuoted)) return true;
  // "all" does not match replication connections, which an included file may also name.
  if (text === "replication" || text.startsWith("@")) return false;
  return tokens.some((token) => token.text === "all" && !token.isQuoted);
}

/** Whether every address that matches `narrow` certainly matches `wide`. */
export function coversAddress(wide: HbaAddress, narrow: HbaAddress): boolean {
  if (wide.kind === "all") return true;
  if (wide.kind !== "network" || narrow.kind !== "network") return false;

  const isAtLeastAsLarge = wide.mask.every((byte, index) => byte <= (narrow.mask[index] ?? 0));
  return isAtLeastAsLarge && isInNetwork(narrow.address, wide.address, wide.mask);
}
