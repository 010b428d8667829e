import type { HbaAddress, HbaRule, HbaWord } from "./parse.ts";

/** Whether something fits, as far as that can be told. */
export type Fit = "yes" | "no" | "maybe";

/** Who logs in, as the first packet says it. */
export interface HbaLogin {
  readonly user: string;
  readonly database: string;
  /** Whether it streams write-ahead log, which is no connection to a database. */
  readonly isPhysical: boolean;
}

/** An address as the server would see it. */
export interface HbaOrigin {
  readonly address: Uint8Array;
  /** Whether it is one of the server's own. */
  readonly isSameHost: Fit;
  /** Whether it is in one of the server's networks. */
  readonly isSameNet: Fit;
}

/** A login that reaches a server from another address than the client's. */
export interface Detour {
  /** Where the client is. */
  readonly client: HbaOrigin;
  /** Where the server sees it come from. */
  readonly seen: HbaOrigin;
  readonly encryption: "none" | "tls" | "gss";
  readonly login: HbaLogin;
  /** Roles that only a rule lets in which names them, and where they may come from. */
  readonly guarded: readonly string[];
}

/** Why a detour would let somebody in whom the rules keep out. */
export type Objection =
  /** No rule is for the client's address. */
  | { readonly kind: "no_entry" }
  | { readonly kind: "rejected" }
  /** The client's rule asks for something else than the one for the address that the server sees. */
  | { readonly kind: "differs"; readonly asked: string; readonly seen: string }
  /** A guarded role comes by a rule that does not name it, or is for every address. */
  | { readonly kind: "guarded" };

/** What a rule comes to for somebody. */
interface Outcome {
  readonly method: string;
  readonly options: string;
  readonly isNamed: boolean;
}

/** What was found for both addresses; undefined while no rule has fitted. */
interface Finding {
  readonly client: Outcome | undefined;
  readonly seen: Outcome | undefined;
}

/**
 * Says whether a server's rules let in a client that they would keep out, had it come by itself. The first rule that
 * fits counts, for each of both addresses. Where it can't be told whether one fits, both is held possible.
 *
 * @param rules The server's rules.
 * @param detour Who comes, and from where.
 * @returns What speaks against it; null for nothing.
 */
export function objectionTo(
  rules: readonly HbaRule[],
  detour: Detour,
): Objection | null {
  let open = new Map<string, Finding>([[
    "",
    { client: undefined, seen: undefined },
  ]]);
  for (const rule of rules) {
    const isFor = mostDoubtful(
      fitsEncryption(rule, detour),
      fitsLogin(rule, detour.login),
    );
    if (isFor === "no") continue;
    const next = new Map<string, Finding>();
    const keep = (finding: Finding): void => {
      next.set(JSON.stringify(finding), finding);
    };
    for (const finding of open.values()) {
      if (isFor === "maybe") keep(finding);
      for (const one of findingsAfter(finding, rule, detour)) {
        const objection = one.seen && judge(one, detour);
        if (objection) return objection;
        if (!one.seen || !one.client) keep(one);
      }
    }
    open = next;
  }
  // Whom no rule has let in from the address that it sees, the server refuses by itself.
  const isIn = [...open.values()].some(({ client, seen }) =>
    client === undefined && seen !== undefined && lets(seen)
  );
  return isIn ? { kind: "no_entry" } : null;
}

/** With more logins than these that rules tell apart, nobody is let in whose login can't be read. */
const MAX_LOGINS = 10_000;

/**
 * Says the same of a client whose login is encrypted: it may be any that the rules tell apart.
 *
 * @param rules The server's rules.
 * @param detour From where somebody comes.
 * @returns What speaks against one of the logins; null for nothing.
 */
export function objectionToHidden(
  rules: readonly HbaRule[],
  detour: Omit<Detour, "login" | "guarded">,
): Objection | null {
  const namesIn = (of: (rule: HbaRule) => readonly HbaWord[]): string[] =>
    rules.flatMap((rule) => of(rule).map(({ text }) => text));
  const users = namesIn((rule) => rule.users);
  const databases = namesIn((rule) => rule.databases);
  const isSame = databases.some((name) => name.startsWith("same"));
  // Nobody has the empty name: it stands for all that no rule names.
  const allUsers = new Set(["", ...users, ...isSame ? databases : []]);
  const allDatabases = new Set([" ", ...databases, ...isSame ? allUsers : []]);
  if (2 * allUsers.size * allDatabases.size > MAX_LOGINS) {
    return { kind: "differs", asked: "unknown", seen: "unknown" };
  }
  for (const user of allUsers) {
    for (const database of allDatabases) {
      for (const isPhysical of [false, true]) {
        const login = { user, database, isPhysical };
        const one = { ...detour, login, guarded: [] };
        const objection = objectionTo(rules, one);
        if (objection) return objection;
      }
    }
  }
  return null;
}

function findingsAfter(
  finding: Finding,
  rule: HbaRule,
  { client, seen, login }: Detour,
): Finding[] {
  const outcome: Outcome = {
    method: rule.method,
    options: rule.options,
    isNamed: names(rule, login),
  };
  const after = (
    former: Outcome | undefined,
    origin: HbaOrigin,
  ): (Outcome | undefined)[] => {
    if (former !== undefined) return [former];
    const fit = fitsAddress(rule.address, origin);
    if (fit === "maybe") return [outcome, undefined];
    return [fit === "yes" ? outcome : undefined];
  };
  return after(finding.client, client).flatMap((one) =>
    after(finding.seen, seen).map((other) => ({ client: one, seen: other }))
  );
}

/** Judges a finding for the address that the server sees; the client's may still be open. */
function judge(
  { client, seen }: Finding,
  { login, guarded }: Detour,
): Objection | null {
  if (client === undefined || seen === undefined || !lets(seen)) return null;
  if (!lets(client)) return { kind: "rejected" };
  if (guarded.includes(login.user) && !client.isNamed) {
    return { kind: "guarded" };
  }
  if (client.method === "trust") return null;
  const isSame = client.method === seen.method &&
    client.options === seen.options;
  // Those ask the machine that the server sees, which is not the client's.
  const isProof = !["trust", "ident", "peer", "unknown"].includes(seen.method);
  return isSame && isProof
    ? null
    : { kind: "differs", asked: client.method, seen: seen.method };
}

function lets({ method }: Outcome): boolean {
  return method !== "reject";
}

function mostDoubtful(...fits: readonly Fit[]): Fit {
  if (fits.includes("no")) return "no";
  return fits.includes("maybe") ? "maybe" : "yes";
}

function fitsEncryption({ type }: HbaRule, { encryption }: Detour): Fit {
  const isTls = encryption === "tls";
  const isGss = encryption === "gss";
  const fits = type === "host" ||
    (type === "hostssl" && isTls) || (type === "hostnossl" && !isTls) ||
    (type === "hostgssenc" && isGss) || (type === "hostnogssenc" && !isGss);
  return fits ? "yes" : "no";
}

function fitsLogin(
  { databases, users }: HbaRule,
  login: HbaLogin,
): Fit {
  return mostDoubtful(
    anyOf(databases, (word) => fitsDatabase(word, login)),
    anyOf(users, (word) => fitsUser(word, login)),
  );
}

function anyOf(words: readonly HbaWord[], fit: (word: HbaWord) => Fit): Fit {
  const fits = words.map(fit);
  if (fits.includes("yes")) return "yes";
  return fits.includes("maybe") ? "maybe" : "no";
}

function fitsDatabase(
  { text, isQuoted }: HbaWord,
  { user, database, isPhysical }: HbaLogin,
): Fit {
  const keyword = isQuoted ? "" : text;
  // What streams log fits no other word, not even the one for all.
  if (isPhysical) return keyword === "replication" ? "yes" : elsewhere(keyword);
  if (keyword === "all") return "yes";
  if (keyword === "replication") return "no";
  if (keyword === "sameuser") return user === database ? "yes" : "no";
  if (keyword === "samerole" || keyword === "samegroup") {
    return user === database ? "yes" : "maybe";
  }
  return elsewhere(keyword) === "maybe" || isPattern(text)
    ? "maybe"
    : text === database
    ? "yes"
    : "no";
}

function fitsUser({ text, isQuoted }: HbaWord, login: HbaLogin): Fit {
  const keyword = isQuoted ? "" : text;
  if (keyword === "all") return "yes";
  if (keyword.startsWith("+")) {
    return keyword.slice(1) === login.user ? "yes" : "maybe";
  }
  return elsewhere(keyword) === "maybe" || isPattern(text)
    ? "maybe"
    : text === login.user
    ? "yes"
    : "no";
}

/** Names that stand in another file. */
function elsewhere(keyword: string): Fit {
  return keyword.startsWith("@") ? "maybe" : "no";
}

/** A regular expression from PostgreSQL 16 on, and a plain name before. */
function isPattern(text: string): boolean {
  return text.startsWith("/");
}

/** Whether an address is one that a rule is for. */
export function fitsAddress(rule: HbaAddress, origin: HbaOrigin): Fit {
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
      return isWithin(origin.address, rule.address, rule.mask) ? "yes" : "no";
  }
}

/**
 * Whether an address is in a network.
 *
 * @param address The address.
 * @param network Any address of the network.
 * @param mask The network's mask.
 */
export function isWithin(
  address: Uint8Array,
  network: Uint8Array,
  mask: Uint8Array,
): boolean {
  return address.length === network.length &&
    address.every((byte, at) =>
      ((byte ^ (network[at] ?? 0)) & (mask[at] ?? 0)) === 0
    );
}

/** Whether a rule names a role, and where it comes from. */
function names({ users, address }: HbaRule, login: HbaLogin): boolean {
  const isPlace = address.kind !== "all" &&
    !(address.kind === "network" && address.mask.every((byte) => byte === 0));
  return isPlace &&
    users.some(({ text, isQuoted }) =>
      text === login.user && (isQuoted || text !== "all")
    );
}
