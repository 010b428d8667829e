/**
 * Keeps a proxy from weakening pg_hba.conf.
 *
 * PostgreSQL sees the router's address instead of the client's, so it may apply a more permissive rule than on a direct
 * connection. Before forwarding a login, the router evaluates the rules for both addresses, and refuses if any possible
 * outcome would give the client more access.
 *
 * For example, with the router at 10.0.0.1, these rules would let every client in without a password:
 *
 * ```text
 * host all all 10.0.0.1/32 trust           <- matches the address that the server sees ("seen")
 * host all all 0.0.0.0/0   scram-sha-256   <- matches the client's real address ("client")
 * ```
 *
 * @module
 */
import type { ParsedHbaRule } from "./hba.ts";
import {
  coversAddress,
  type FirstMatch,
  type HbaConnection,
  type HbaLogin,
  type HbaOrigin,
  isLocalhost,
  matchConnection,
  matchHbaAddress,
  possibleMatches,
} from "./hba_match.ts";
import { AUTHENTICATION_CODE } from "./messages.ts";

/** If the rules distinguish more logins than this, all encrypted logins are refused. */
const MAX_LOGINS = 10_000;

/** The pg_hba methods that can cause each initial authentication request. */
const METHODS_OF_REQUEST: Readonly<Record<number, readonly string[]>> = {
  [AUTHENTICATION_CODE.password]: ["password", "ldap", "pam", "radius"],
  [AUTHENTICATION_CODE.md5]: ["md5"],
  [AUTHENTICATION_CODE.gss]: ["gss"],
  [AUTHENTICATION_CODE.sasl]: ["scram-sha-256", "md5", "oauth"],
};

/** A login through a proxy: the server sees the proxy's address instead of the client's. */
export interface ProxiedLogin extends HbaConnection {
  /** The client's real address. */
  readonly client: HbaOrigin;
  /** The address that the server sees. */
  readonly seen: HbaOrigin;
  /** Privileged roles, such as the superuser. They need a rule that names them and restricts their address. */
  readonly guarded: readonly string[];
}

/** The reason why a proxied login would bypass pg_hba.conf. */
export type HbaBypass =
  /** No rule matches the client's address. */
  | { readonly kind: "no_entry" }
  /** A `reject` rule may match the client's address. */
  | { readonly kind: "rejected" }
  /** No rule admits the proxy's address. Behind NAT the server sees another one, which a rule may admit. */
  | { readonly kind: "no_proxy_entry" }
  /** The rule for the proxy's address does not enforce the authentication that the client's rule requires. */
  | { readonly kind: "differs"; readonly asked: string; readonly seen: string }
  /** The login is encrypted, so it may be the superuser's, and a `trust` rule may match the proxy's address. */
  | { readonly kind: "trusted" }
  /** The server may ask an ident server, which would report the proxy's OS user instead of the client's. */
  | { readonly kind: "ident" }
  /** A guarded role matches a rule that does not name it or that allows every address. */
  | { readonly kind: "guarded" };

/** One possible outcome so far: the first matching rule for the client's address, and for the one the server sees. */
interface MatchPair {
  readonly client: FirstMatch;
  readonly seen: FirstMatch;
}

/**
 * Checks whether the rules may admit a client through the proxy that they would refuse on a direct connection. The
 * client's own address decides first. Returns the reason to refuse the login, or null.
 */
export function findHbaBypass(rules: readonly ParsedHbaRule[], proxied: ProxiedLogin): HbaBypass | null {
  return findRefusal(rules, proxied) ?? compareAddresses(rules, proxied);
}

/** Refuses what no rule can admit, and what the server might admit only because it sees another address. */
function findRefusal(rules: readonly ParsedHbaRule[], proxied: ProxiedLogin): HbaBypass | null {
  const { guarded, login } = proxied;
  const clientMatches = possibleMatches(rules, proxied, proxied.client);

  // The first check that fails is the reported reason, so those of the client's own address come first.
  const mayBeAdmitted = clientMatches.some(admitsLogin);
  if (!mayBeAdmitted || mayBeEvaded(rules, proxied, admitsLogin)) {
    const mayMatchNoRule = clientMatches.includes(undefined);
    return { kind: mayMatchNoRule ? "no_entry" : "rejected" };
  }
  if (guarded.includes(login.user)) {
    const hasBroadRule = clientMatches.some((rule) => rule && admitsLogin(rule) && !namesRoleAndAddress(rule, login));
    if (hasBroadRule) return { kind: "guarded" };
  }

  const seen = possibleMatches(rules, proxied, proxied.seen);
  if (seen.some(isIdentRule)) return { kind: "ident" };
  return seen.some(admitsLogin) ? null : { kind: "no_proxy_entry" };
}

/**
 * Whether the client could escape a strict rule because the server sees another address.
 *
 * If several rules may match the client, the choice is left to the server. Behind NAT, however, the server sees an
 * address that is unknown here, so any lenient rule that some remote address can reach counts as an escape.
 */
function mayBeEvaded(
  rules: readonly ParsedHbaRule[],
  proxied: ProxiedLogin,
  isLenient: (rule: FirstMatch) => boolean,
): boolean {
  const clientMatches = possibleMatches(rules, proxied, proxied.client);
  // No strict rule applies to the client, so there is nothing to escape.
  if (clientMatches.every(isLenient)) return false;

  for (const rule of rules) {
    if (!isLenient(rule)) continue;
    const mayMatchRemotely = !isLocalhost(rule.address) && matchConnection(rule, proxied) !== "no";
    if (!mayMatchRemotely) continue;

    // A lenient rule that only other hosts can reach.
    const index = clientMatches.indexOf(rule);
    if (index === -1) return true;

    // A lenient rule behind a strict one for a smaller network, which another address would skip.
    const strictRules = clientMatches.slice(0, index).filter((earlier) => !isLenient(earlier));
    if (strictRules.some((strict) => strict && !coversAddress(strict.address, rule.address))) return true;
  }
  return false;
}

/**
 * Walks the rules for both addresses together, and branches wherever a match is undecidable. Both addresses share the
 * user and the database, so a `maybe` about those resolves the same way for both.
 */
function compareAddresses(rules: readonly ParsedHbaRule[], proxied: ProxiedLogin): HbaBypass | null {
  // The outcomes in which at least one address has not matched yet.
  let undecided: MatchPair[] = [{ client: undefined, seen: undefined }];
  for (const rule of rules) {
    const match = matchConnection(rule, proxied);
    if (match === "no") continue;

    const next = new Map<string, MatchPair>();
    for (const pair of undecided) {
      // The server may skip this rule for both addresses, which leaves the outcome as it was.
      if (match === "maybe") next.set(outcomeKey(pair), pair);
      for (const outcome of applyRule(pair, rule, proxied)) {
        const bypass = compareMatches(outcome);
        if (bypass) return bypass;
        if (!outcome.seen || !outcome.client) next.set(outcomeKey(outcome), outcome);
      }
    }
    undecided = [...next.values()];
  }

  // PostgreSQL refuses an address that has matched no rule by the end of the file.
  const admitsOnlyProxy = undecided.some(({ client, seen }) => !client && admitsLogin(seen));
  return admitsOnlyProxy ? { kind: "no_entry" } : null;
}

/** Outcomes with the same methods and options are equivalent. Merging them bounds the number of branches. */
function outcomeKey({ client, seen }: MatchPair): string {
  return JSON.stringify([client?.method, client?.options, seen?.method, seen?.options]);
}

/** The possible outcomes after a rule whose type, database and user match. */
function applyRule(pair: MatchPair, rule: ParsedHbaRule, proxied: ProxiedLogin): MatchPair[] {
  const clientMatches = firstMatchesAfter(pair.client, rule, proxied.client);
  const seenMatches = firstMatchesAfter(pair.seen, rule, proxied.seen);
  return clientMatches.flatMap((client) => seenMatches.map((seen) => ({ client, seen })));
}

/** The possible first matches of one address after one more rule. An earlier match always stands. */
function firstMatchesAfter(earlier: FirstMatch, rule: ParsedHbaRule, origin: HbaOrigin): FirstMatch[] {
  if (earlier) return [earlier];
  switch (matchHbaAddress(rule.address, origin)) {
    case "yes":
      return [rule];
    case "maybe":
      return [rule, undefined];
    case "no":
      return [undefined];
  }
}

/**
 * Returns the bypass that this outcome proves, if any. An outcome in which an address has not matched yet proves none,
 * and the caller must keep tracking it.
 */
function compareMatches({ client, seen }: MatchPair): HbaBypass | null {
  if (client === undefined || seen === undefined) return null;
  // The server will refuse the login, so the client gains nothing.
  if (!admitsLogin(seen)) return null;
  if (!admitsLogin(client)) return { kind: "rejected" };
  // A direct connection needs no authentication, so no other rule can be weaker.
  if (client.method === "trust") return null;
  // Methods are not ranked by strength: the server must ask for exactly what the client's rule requires.
  const isSame = client.method === seen.method && client.options === seen.options;
  // These methods verify at most the proxy's machine, not the client.
  const authenticatesClient = !["trust", "unknown"].includes(seen.method);
  return isSame && authenticatesClient ? null : { kind: "differs", asked: client.method, seen: seen.method };
}

/** Like {@linkcode findHbaBypass}, for an encrypted startup packet: checks every login that the rules distinguish. */
export function findEncryptedHbaBypass(
  rules: readonly ParsedHbaRule[],
  proxied: Omit<ProxiedLogin, "login" | "guarded">,
): HbaBypass | null {
  // Behind NAT any rule for other machines may apply, and the proxy cannot see which method the server chose.
  const mayApply = ({ address }: ParsedHbaRule): boolean =>
    !isLocalhost(address) || matchHbaAddress(address, proxied.seen) !== "no";
  if (rules.filter(isIdentRule).some(mayApply)) return { kind: "ident" };
  const logins = representativeLogins(rules);
  // There are too many logins to check, so fail closed.
  if (logins === null) return { kind: "differs", asked: "unknown", seen: "unknown" };

  const refusals: (HbaBypass | null)[] = [];
  for (const login of logins) {
    const candidate = { ...proxied, login, guarded: [] };
    const bypass = compareAddresses(rules, candidate);
    if (bypass) return bypass;
    if (possibleMatches(rules, candidate, candidate.seen).some(isTrustRule)) return { kind: "trusted" };
    refusals.push(findRefusal(rules, candidate));
  }

  // No login gains anything from the proxy. If at least one is admissible, the server can decide.
  if (refusals.includes(null)) return null;
  // Every login is refused. Prefer `no_proxy_entry`, which comes from a login that the client's own rules admit.
  return refusals.find((refusal) => refusal?.kind === "no_proxy_entry") ?? refusals[0] ?? null;
}

/** One login for each combination of user and database that the rules distinguish; null if there are too many. */
function representativeLogins(rules: readonly ParsedHbaRule[]): HbaLogin[] | null {
  const namedUsers = rules.flatMap((rule) => rule.users).map(({ text }) => text);
  const namedDatabases = rules.flatMap((rule) => rule.databases).map(({ text }) => text);
  // The two blank names stand for any that no rule mentions. They differ, so that "sameuser" does not match them.
  const users = new Set(["", ...namedUsers]);
  const databases = new Set([" ", ...namedDatabases]);

  // "sameuser", "samerole" and "samegroup" compare the two names, so each name may then appear as either.
  if (namedDatabases.some((name) => name.startsWith("same"))) {
    for (const name of namedDatabases) users.add(name);
    for (const name of users) databases.add(name);
  }
  // Each pair yields an ordinary login and a physical replication login.
  if (2 * users.size * databases.size > MAX_LOGINS) return null;

  const logins: HbaLogin[] = [];
  for (const user of users) {
    for (const database of databases) {
      logins.push({ user, database, isPhysical: false }, { user, database, isPhysical: true });
    }
  }
  return logins;
}

/**
 * Whether a server's first authentication request fits a rule for the client's own address. If not, the server has
 * applied another address's rule, as behind NAT. A proxy that reads the login has no client certificate to show.
 */
export function fitsClientRule(rules: readonly ParsedHbaRule[], proxied: ProxiedLogin, request: number): boolean {
  // A client that its own rule trusts may be asked for any method.
  const methods = ["trust", ...METHODS_OF_REQUEST[request] ?? []];
  const clientMatches = possibleMatches(rules, proxied, proxied.client);

  // The server has asked for no credentials, which may be due to another address's `trust` rule.
  if (request === AUTHENTICATION_CODE.ok && mayBeEvaded(rules, proxied, isTrustRule)) return false;
  return clientMatches.some((rule) => rule && methods.includes(rule.method) && !rule.options.includes("clientcert"));
}

/** Whether a rule authenticates the OS user that owns the connection. PostgreSQL rejects `peer` in a TCP rule. */
export function isIdentRule(rule: FirstMatch): boolean {
  return rule?.method === "ident";
}

function isTrustRule(rule: FirstMatch): boolean {
  return rule?.method === "trust";
}

function admitsLogin(rule: FirstMatch): boolean {
  return rule !== undefined && rule.method !== "reject";
}

/** Checks whether a rule names the role explicitly and restricts the address. */
function namesRoleAndAddress({ users, address }: ParsedHbaRule, login: HbaLogin): boolean {
  const isZeroPrefix = address.kind === "network" && address.mask.every((byte) => byte === 0);
  if (address.kind === "all" || isZeroPrefix) return false;

  return users.some(({ text, isQuoted }) => {
    const isWildcard = text === "all" && !isQuoted;
    return text === login.user && !isWildcard;
  });
}
