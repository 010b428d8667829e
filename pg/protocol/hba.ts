import { ipBytes, ipText } from "../../base/mod.ts";

const TYPES = ["host", "hostssl", "hostnossl", "hostgssenc", "hostnogssenc"];
/** If the rules distinguish more logins than this, all encrypted logins are refused. */
const MAX_LOGINS = 10_000;

/** A token of pg_hba.conf. A quoted token is never a keyword. */
interface HbaToken {
  readonly text: string;
  readonly isQuoted: boolean;
}

/** The address field of a rule. */
export type HbaAddress =
  | { readonly kind: "all" | "samehost" | "samenet" }
  | { readonly kind: "network"; readonly address: Uint8Array; readonly mask: Uint8Array }
  /** An address that cannot be evaluated here, such as a host name. */
  | { readonly kind: "unknown" };

/** A rule for connections over TCP. */
export interface ParsedHbaRule {
  readonly type: string;
  readonly databases: readonly HbaToken[];
  readonly users: readonly HbaToken[];
  readonly address: HbaAddress;
  readonly method: string;
  /** The authentication options, sorted. */
  readonly options: string;
}

/** Represents an include directive or an unparsable line, which may match any login and use any method. */
const OPAQUE: ParsedHbaRule = {
  type: "host",
  databases: [{ text: "@", isQuoted: false }],
  users: [{ text: "@", isQuoted: false }],
  address: { kind: "unknown" },
  method: "unknown",
  options: "",
};

/** Parses the TCP rules of pg_hba.conf as PostgreSQL does, in order. */
export function parseHba(text: string): ParsedHbaRule[] {
  return text.split("\n").flatMap((line) => {
    const fields = fieldsOf(line);
    const type = fields[0]?.[0]?.text ?? "local";
    if (type === "local" || type === "map") return [];
    return [TYPES.includes(type) ? ruleOf(type, fields) ?? OPAQUE : OPAQUE];
  });
}

function ruleOf(type: string, [, databases, users, ...rest]: readonly HbaToken[][]): ParsedHbaRule | null {
  const [address, mask] = rest.map((words) => words[0]);
  if (!databases || !users || !address) return null;
  const network = networkOf(address, mask?.text ?? "");
  const [method, ...options] = rest.slice(network.fields).flat();
  if (!method) return null;
  return {
    type,
    databases,
    users,
    address: network.address,
    method: method.text,
    options: options.map(({ text }) => text).sort().join(" "),
  };
}

/** Parses an address and counts its fields: the mask may be a separate field. */
function networkOf(
  { text, isQuoted }: HbaToken,
  mask: string,
): { readonly address: HbaAddress; readonly fields: number } {
  if (!isQuoted && /^(all|samehost|samenet)$/.test(text)) {
    const kind = text as "all" | "samehost" | "samenet";
    return { address: { kind }, fields: 1 };
  }
  const [host = "", bits] = text.split("/");
  const address = ipBytes(host);
  if (address === null) return { address: { kind: "unknown" }, fields: 1 };
  if (bits !== undefined) {
    const own = netmaskOf(address.length, Number(bits));
    return { address: { kind: "network", address, mask: own }, fields: 1 };
  }
  const own = ipBytes(mask);
  if (own?.length !== address.length) return { address: { kind: "unknown" }, fields: 1 };
  return { address: { kind: "network", address, mask: own }, fields: 2 };
}

/** Returns the netmask of `size` bytes for a prefix length. */
export function netmaskOf(size: number, bits: number): Uint8Array {
  return Uint8Array.from({ length: size }, (_, at) => {
    const own = Math.min(8, Math.max(0, bits - 8 * at));
    return 256 - 2 ** (8 - own);
  });
}

/** A comment; or a token, and the comma that joins the next one to its field. A quote may be left open. */
const TOKEN = /#.*|((?:"[^"]*"?|[^\s,"#])+)(,?)/gs;

/** A quoted part of a token. Inside it, a doubled quote is a literal quote. */
const QUOTED = /"((?:""|[^"])*)"?/g;

/** Splits a line into fields, and each field into its comma-separated tokens. */
function fieldsOf(line: string): HbaToken[][] {
  const fields: HbaToken[][] = [];
  let follows = false;
  for (const [, written, comma] of line.matchAll(TOKEN)) {
    if (written === undefined) break;
    const text = written.replaceAll(QUOTED, (_all, inside) => inside.replaceAll('""', '"'));
    if (!follows) fields.push([]);
    fields.at(-1)?.push({ text, isQuoted: written.startsWith('"') });
    follows = comma === ",";
  }
  return fields;
}

/** Whether a rule certainly matches every login that a later one would. */
export function hidesRule(first: ParsedHbaRule, later: ParsedHbaRule): boolean {
  const has = (tokens: readonly HbaToken[], { text, isQuoted }: HbaToken): boolean =>
    tokens.some((one) =>
      // "all" does not match replication connections, which a file may name.
      one.text === text && one.isQuoted === isQuoted ||
      one.text === "all" && !one.isQuoted && !/^(?:replication$|@)/.test(text)
    );
  return coversAddress(first.address, later.address) && (first.type === "host" || first.type === later.type) &&
    later.databases.every((one) => has(first.databases, one)) && later.users.every((one) => has(first.users, one));
}

function coversAddress(wide: HbaAddress, narrow: HbaAddress): boolean {
  return wide.kind === "all" || wide.kind === "network" && narrow.kind === "network" &&
      isInNetwork(narrow.address, wide.address, wide.mask) &&
      wide.mask.every((byte, at) => byte <= (narrow.mask[at] ?? 0));
}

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

/** A login through a proxy: the server sees the proxy's address instead of the client's. */
export interface ProxiedLogin {
  /** The client's real address. */
  readonly client: HbaOrigin;
  /** The address that the server sees. */
  readonly seen: HbaOrigin;
  readonly encryption: "none" | "tls" | "gss";
  readonly login: HbaLogin;
  /** Roles that need a rule that names them and restricts their address. */
  readonly guarded: readonly string[];
}

/** The reason why a proxied login would bypass pg_hba.conf. */
export type HbaBypass =
  /** No rule matches the client's address. */
  | { readonly kind: "no_entry" }
  | { readonly kind: "rejected" }
  /** No rule admits the proxy's address. Behind NAT the server sees another one, which a rule may admit. */
  | { readonly kind: "no_proxy_entry" }
  /** The rule for the proxy's address does not enforce the authentication that the client's rule requires. */
  | { readonly kind: "differs"; readonly asked: string; readonly seen: string }
  /** The login is encrypted, so it may be the superuser's, and the proxy's address needs no proof for some. */
  | { readonly kind: "trusted" }
  /** The server may ask an ident server, which would report the proxy's OS user instead of the client's. */
  | { readonly kind: "ident" }
  /** A guarded role matches a rule that does not name it or that allows every address. */
  | { readonly kind: "guarded" };

/** The rule that matches an address first; undefined for none. */
type FirstMatch = ParsedHbaRule | undefined;

interface MatchPair {
  readonly client: FirstMatch;
  readonly seen: FirstMatch;
}

/** Each rule that may be the first to match an address. */
export function possibleMatches(
  rules: readonly ParsedHbaRule[],
  proxied: ProxiedLogin,
  origin: HbaOrigin,
): FirstMatch[] {
  const matches: FirstMatch[] = [];
  for (const rule of rules) {
    const fit = allOf(matchConnection(rule, proxied), matchHbaAddress(rule.address, origin));
    if (fit !== "no") matches.push(rule);
    if (fit === "yes") return matches;
  }
  return [...matches, undefined];
}

/** By the code of a server's first authentication request, the methods under which it sends that. */
const METHODS_OF_REQUEST: Readonly<Record<number, string>> = {
  3: "password ldap pam radius",
  5: "md5",
  7: "gss",
  10: "scram-sha-256 md5 oauth",
};

/**
 * Whether a server's first authentication request fits a rule for the client's own address. If not, the server has
 * applied another address's rule, as behind NAT. A proxy that reads the login has no client certificate to show.
 */
export function fitsClientRule(rules: readonly ParsedHbaRule[], proxied: ProxiedLogin, request: number): boolean {
  const methods = ["trust", ...METHODS_OF_REQUEST[request]?.split(" ") ?? []];
  const own = possibleMatches(rules, proxied, proxied.client);
  const isTrust = (rule: FirstMatch): boolean => rule?.method === "trust";
  if (request === 0 && mayBeEvaded(rules, proxied, isTrust)) return false;
  return own.some((one) => one && methods.includes(one.method) && !one.options.includes("clientcert"));
}

/**
 * Where only the server can tell which rule is the client's, it must tell by that rule. But behind NAT it sees an
 * address that is not known here. So this asks whether another address could lead to a lenient rule where the client's
 * leads to a strict one: to a rule for other machines, or past a strict rule for a smaller network.
 */
function mayBeEvaded(
  rules: readonly ParsedHbaRule[],
  proxied: ProxiedLogin,
  isLenient: (rule: FirstMatch) => boolean,
): boolean {
  const own = possibleMatches(rules, proxied, proxied.client);
  const isReached = (rule: ParsedHbaRule): boolean =>
    !own.includes(rule) ||
    own.slice(0, own.indexOf(rule)).some((one) => one && !isLenient(one) && !coversAddress(one.address, rule.address));
  return !own.every(isLenient) &&
    rules.some((rule) =>
      isLenient(rule) && !isLocalhost(rule.address) && matchConnection(rule, proxied) !== "no" && isReached(rule)
    );
}

/** Refuses what no rule can admit, and what the server might admit only because it sees another address. */
function findRefusal(rules: readonly ParsedHbaRule[], proxied: ProxiedLogin): HbaBypass | null {
  const { guarded, login } = proxied;
  const own = possibleMatches(rules, proxied, proxied.client);
  if (!own.some(admitsLogin) || mayBeEvaded(rules, proxied, admitsLogin)) {
    return { kind: own.at(-1) ? "rejected" : "no_entry" };
  }
  if (guarded.includes(login.user) && own.some((one) => one && admitsLogin(one) && !namesRoleAndAddress(one, login))) {
    return { kind: "guarded" };
  }
  const seen = possibleMatches(rules, proxied, proxied.seen);
  if (seen.some(isIdentRule)) return { kind: "ident" };
  return seen.some(admitsLogin) ? null : { kind: "no_proxy_entry" };
}

/** Whether a rule authenticates the OS user that owns the connection. PostgreSQL rejects `peer` in a TCP rule. */
export function isIdentRule(rule: FirstMatch): boolean {
  return rule?.method === "ident";
}

/** Whether a rule is only for 127.0.0.1 or ::1. */
export function isLocalhost(rule: HbaAddress): boolean {
  return rule.kind === "network" && rule.mask.at(-1) === 255 &&
    ["127.0.0.1", "0:0:0:0:0:0:0:1"].includes(ipText(rule.address));
}

/**
 * Checks whether the rules may admit a client through the proxy that they would refuse on a direct connection. The
 * client's own address decides first. Returns the reason to refuse the login, or null.
 */
export function findHbaBypass(rules: readonly ParsedHbaRule[], proxied: ProxiedLogin): HbaBypass | null {
  return findRefusal(rules, proxied) ?? compareAddresses(rules, proxied);
}

/** For each address the first matching rule applies. If a match is undecidable, both cases are checked. */
function compareAddresses(rules: readonly ParsedHbaRule[], proxied: ProxiedLogin): HbaBypass | null {
  let open = new Map<string, MatchPair>([["", { client: undefined, seen: undefined }]]);
  for (const rule of rules) {
    const isFor = matchConnection(rule, proxied);
    if (isFor === "no") continue;
    const next = new Map<string, MatchPair>();
    const keep = (finding: MatchPair): void => {
      next.set(JSON.stringify(finding, ["client", "seen", "method", "options"]), finding);
    };
    for (const finding of open.values()) {
      if (isFor === "maybe") keep(finding);
      for (const one of applyRule(finding, rule, proxied)) {
        const bypass = one.seen && compareMatches(one);
        if (bypass) return bypass;
        if (!one.seen || !one.client) keep(one);
      }
    }
    open = next;
  }
  const isIn = [...open.values()].some(({ client, seen }) => !client && admitsLogin(seen));
  return isIn ? { kind: "no_entry" } : null;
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
  const namesIn = (of: (rule: ParsedHbaRule) => readonly HbaToken[]): string[] =>
    rules.flatMap((rule) => of(rule).map(({ text }) => text));
  const users = namesIn((rule) => rule.users);
  const databases = namesIn((rule) => rule.databases);
  const isSame = databases.some((name) => name.startsWith("same"));
  // No role has the empty name, so it represents all roles that no rule names.
  const allUsers = new Set(["", ...users, ...isSame ? databases : []]);
  const allDatabases = new Set([" ", ...databases, ...isSame ? allUsers : []]);
  if (2 * allUsers.size * allDatabases.size > MAX_LOGINS) return { kind: "differs", asked: "unknown", seen: "unknown" };
  const refusals: (HbaBypass | null)[] = [];
  for (const user of allUsers) {
    for (const database of allDatabases) {
      for (const isPhysical of [false, true]) {
        const login = { user, database, isPhysical };
        const one = { ...proxied, login, guarded: [] };
        const bypass = compareAddresses(rules, one);
        if (bypass) return bypass;
        if (possibleMatches(rules, one, one.seen).some((rule) => rule?.method === "trust")) return { kind: "trusted" };
        refusals.push(findRefusal(rules, one));
      }
    }
  }
  if (refusals.includes(null)) return null;
  return refusals.find((one) => one?.kind === "no_proxy_entry") ?? refusals[0] ?? null;
}

function applyRule(finding: MatchPair, rule: ParsedHbaRule, { client, seen }: ProxiedLogin): MatchPair[] {
  const after = (former: FirstMatch, origin: HbaOrigin): FirstMatch[] =>
    former
      ? [former]
      : { yes: [rule], maybe: [rule, undefined], no: [undefined] }[matchHbaAddress(rule.address, origin)];
  return after(finding.client, client).flatMap((one) =>
    after(finding.seen, seen).map((other) => ({ client: one, seen: other }))
  );
}

/** Compares the matches of the two addresses. Returns null while either has no match yet. */
function compareMatches({ client, seen }: MatchPair): HbaBypass | null {
  if (client === undefined || seen === undefined || !admitsLogin(seen)) return null;
  if (!admitsLogin(client)) return { kind: "rejected" };
  if (client.method === "trust") return null;
  const isSame = client.method === seen.method && client.options === seen.options;
  // These methods verify at most the proxy's machine, not the client.
  const isProof = !["trust", "unknown"].includes(seen.method);
  return isSame && isProof ? null : { kind: "differs", asked: client.method, seen: seen.method };
}

function admitsLogin(rule: FirstMatch): boolean {
  return rule !== undefined && rule.method !== "reject";
}

function allOf(...fits: readonly HbaMatch[]): HbaMatch {
  if (fits.includes("no")) return "no";
  return fits.includes("maybe") ? "maybe" : "yes";
}

/** Matches all of a rule except its address. */
function matchConnection(rule: ParsedHbaRule, proxied: ProxiedLogin): HbaMatch {
  const { encryption, login } = proxied;
  const types = [
    "host",
    encryption === "tls" ? "hostssl" : "hostnossl",
    encryption === "gss" ? "hostgssenc" : "hostnogssenc",
  ];
  if (!types.includes(rule.type)) return "no";
  return allOf(
    anyOf(rule.databases, (word) => matchDatabase(word, login)),
    anyOf(rule.users, (word) => matchUser(word, login)),
  );
}

function anyOf(words: readonly HbaToken[], fit: (word: HbaToken) => HbaMatch): HbaMatch {
  const fits = words.map(fit);
  if (fits.includes("yes")) return "yes";
  return fits.includes("maybe") ? "maybe" : "no";
}

function matchDatabase({ text, isQuoted }: HbaToken, { user, database, isPhysical }: HbaLogin): HbaMatch {
  const keyword = isQuoted ? "" : text;
  // Physical replication matches only `replication`, not even `all`.
  if (isPhysical) return keyword === "replication" ? "yes" : matchIncludedFile(keyword);
  if (keyword === "all") return "yes";
  if (keyword === "replication") return "no";
  if (keyword === "sameuser") return user === database ? "yes" : "no";
  if (keyword === "samerole" || keyword === "samegroup") return user === database ? "yes" : "maybe";
  return matchName(keyword, text, database);
}

function matchUser({ text, isQuoted }: HbaToken, login: HbaLogin): HbaMatch {
  const keyword = isQuoted ? "" : text;
  if (keyword === "all") return "yes";
  if (keyword.startsWith("+")) return keyword.slice(1) === login.user ? "yes" : "maybe";
  return matchName(keyword, text, login.user);
}

/** `@file` refers to names in another file, which may match. */
function matchIncludedFile(keyword: string): HbaMatch {
  return keyword.startsWith("@") ? "maybe" : "no";
}

/** A text with a leading slash is a regular expression from PostgreSQL 16 on, and a plain name before. */
function matchName(keyword: string, text: string, name: string): HbaMatch {
  if (text.startsWith("/") || matchIncludedFile(keyword) === "maybe") return "maybe";
  return text === name ? "yes" : "no";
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

/** Whether an address is in a network. */
export function isInNetwork(address: Uint8Array, network: Uint8Array, mask: Uint8Array): boolean {
  return address.length === network.length &&
    address.every((byte, at) => ((byte ^ (network[at] ?? 0)) & (mask[at] ?? 0)) === 0);
}

/** Checks whether a rule names the role explicitly and restricts the address. */
function namesRoleAndAddress({ users, address }: ParsedHbaRule, login: HbaLogin): boolean {
  const restrictsAddress = address.kind !== "all" &&
    !(address.kind === "network" && address.mask.every((byte) => byte === 0));
  return restrictsAddress && users.some(({ text, isQuoted }) => text === login.user && (isQuoted || text !== "all"));
}

/** Parses the TCP rules among named lines of pg_hba.conf. */
export function parseNamedHba(lines: readonly { name: string; rule: string }[]): (ParsedHbaRule & { name: string })[] {
  return lines.flatMap(({ name, rule }) => parseHba(rule).map((parsed) => ({ name, ...parsed })));
}
