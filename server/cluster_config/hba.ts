/**
 * Edits the cluster's ordered list of named pg_hba rules. Only names and basic form are validated here; PostgreSQL
 * checks the result before it is committed.
 *
 * It also finds the rules whose clients can log in directly but not through a router. For example,
 * `host app app 10.1.0.0/16 scram-sha-256` admits a client at 10.1.0.5. Through a router at 10.2.0.1, PostgreSQL sees
 * the router's address, and the same login matches no rule until an equivalent one is added for 10.2.0.1/32.
 *
 * @module
 */
import { didYouMean, findNearestWord, ipBytes, quoteShellWord } from "../../base/mod.ts";
import type { NamedHbaRule } from "../../pg/cluster/mod.ts";
import {
  findHbaBypass,
  type HbaOrigin,
  isLocalhost,
  matchHbaAddress,
  type ParsedHbaRule,
  parseNamedHba,
  possibleMatches,
} from "../../pg/protocol/mod.ts";
import type { NodeConfig } from "../platform/config/node_config.ts";
import { whyInvalidHbaRule } from "../platform/config/sections/hba.ts";
import { Problem } from "../platform/http/problem.ts";

const MAX_RULES = 500;
const MAX_RULE_CHARS = 4000;
const RULE_NAME = /^[a-z_][\w.-]{0,62}$/i;

/** A change of the cluster's pg_hba rules. */
export type HbaChange =
  /** Restores the rules of an earlier version, whose form has been validated before. */
  | { readonly kind: "replace"; readonly rules: readonly NamedHbaRule[] }
  | {
    readonly kind: "edit";
    /** Rules by name; null removes one. A changed rule keeps its place, and a new one goes last. */
    readonly rules: Readonly<Record<string, string | null>>;
    /** The names of rules that move to the top, in this order. */
    readonly order: readonly string[];
  };

/**
 * Applies a change to a list of rules.
 *
 * @throws {Problem} When the change names a rule that does not exist, or a rule is malformed.
 */
export function changeHbaRules(current: readonly NamedHbaRule[], change: HbaChange): readonly NamedHbaRule[] {
  if (change.kind === "replace") return change.rules;

  const rules = new Map(current.map(({ name, rule }) => [name, rule]));
  for (const [name, rule] of Object.entries(change.rules)) {
    if (rule === null) {
      requireRule(rules, name);
      rules.delete(name);
      continue;
    }

    const isNew = !rules.has(name);
    if (isNew && !RULE_NAME.test(name)) {
      throw refusal(
        name,
        "has an invalid name: use a letter followed by letters, digits, underscores, periods or hyphens",
      );
    }
    const why = whyMalformed(rule);
    if (why !== null) throw refusal(name, why);
    rules.set(name, rule);
  }
  if (rules.size > MAX_RULES) throw new Problem("bad_request", `Too many pg_hba rules (maximum: ${MAX_RULES})`);

  // A set keeps the first occurrence of each name, which moves the names in `order` to the top.
  return [...new Set([...change.order, ...rules.keys()])].map((name) => requireRule(rules, name));
}

function requireRule(rules: ReadonlyMap<string, string>, name: string): NamedHbaRule {
  const rule = rules.get(name);
  if (rule !== undefined) return { name, rule };

  const hint = didYouMean(findNearestWord(name, rules.keys()));
  throw refusal(name, `does not exist (see pgraft ctl config show)${hint}`);
}

function whyMalformed(rule: string): string | null {
  return rule.length > MAX_RULE_CHARS ? `is longer than ${MAX_RULE_CHARS} characters` : whyInvalidHbaRule(rule);
}

function refusal(name: string, why: string): Problem {
  return new Problem("bad_request", `The pg_hba rule ${JSON.stringify(name)} ${why}`);
}

/** A placeholder address that matches only rules for all addresses. */
const ANY_ADDRESS = new Uint8Array();

/** A rule whose clients cannot log in through some router. */
export interface UnroutableRule {
  readonly name: string;
  /** The commands that admit the routers. Empty if no rule can safely be added. */
  readonly commands: readonly string[];
}

/** Why a router rejects a login. */
type Rejection = NonNullable<ReturnType<typeof findHbaBypass>>["kind"];

/** Applies the router's own check to a sample client of a rule, for each database and user that the rule names. */
function rejectionsOf(rule: ParsedHbaRule, rules: readonly ParsedHbaRule[], router: HbaOrigin): Rejection[] {
  const { address, type, databases, users } = rule;
  const client: HbaOrigin = {
    address: address.kind === "network" ? address.address : ANY_ADDRESS,
    isSameHost: "no",
    isSameNet: address.kind === "samenet" ? "yes" : "no",
  };
  // There may be hundreds of rules, most of them for other addresses.
  const relevant = rules.filter((other) =>
    [client, router].some((from) => matchHbaAddress(other.address, from) !== "no")
  );
  const encryption = type === "hostnossl" ? "none" : "tls";
  const rejections: Rejection[] = [];
  for (const database of databases) {
    for (const user of users) {
      const name = database.text === "sameuser" ? user.text : database.text;
      const login = { user: user.text, database: name, isPhysical: false };
      const proxied = { client, seen: router, encryption, login, guarded: [] } as const;
      // Skip a login that this rule does not decide, as when an earlier rule shadows it.
      if (!possibleMatches(relevant, proxied, client).includes(rule)) continue;

      const bypass = findHbaBypass(relevant, proxied);
      if (bypass) rejections.push(bypass.kind);
    }
  }
  return rejections;
}

/** Builds the command that copies a rule for a router's address. Options may contain a password, and are left out. */
function commandFor(
  { name, type, databases, users, method, options }: ParsedHbaRule & { name: string },
  router: string,
): string {
  const formatNames = (names: ParsedHbaRule["users"]): string =>
    names.map(({ text, isQuoted }) => isQuoted ? `"${text}"` : text).join(",");
  const prefixLength = router.includes(":") ? 128 : 32;
  const rule = [type, formatNames(databases), formatNames(users), `${router}/${prefixLength}`, method];
  if (options) rule.push("OPTIONS");

  const newName = `${name}_${router.replaceAll(":", ".")}`;
  return `pgraft ctl config hba add ${newName} ${quoteShellWord(rule.join(" "))} --before ${name}`;
}

/** Lists the rules whose clients are rejected by a router at one of these IP addresses. */
export function findUnroutableRules(
  hba: readonly NamedHbaRule[],
  addresses: readonly string[],
  { tls, passthroughName }: Pick<NodeConfig["router"], "tls" | "passthroughName">,
): UnroutableRule[] {
  // Linux connects to every loopback address from 127.0.0.1.
  const routers = [...new Set(addresses.map((address) => address.startsWith("127.") ? "127.0.0.1" : address))];
  if (routers.length === 0) return [];

  // With several routers, at least one is on another host than the primary.
  const isSameHost = routers.length === 1 ? "yes" : "no";
  const rules = parseNamedHba(hba);
  const admitting = rules.filter(({ method, databases }) =>
    method !== "reject" && databases.some(({ text }) => text !== "replication")
  );
  // Every installation has rules for localhost. They are the application's only if there are no others.
  const remote = admitting.filter(({ address }) => !isLocalhost(address));
  const applicationRules = remote.length > 0 ? remote : admitting;

  const lacksPassthrough = tls === "terminate" && !passthroughName;
  const unroutable: UnroutableRule[] = [];
  for (const rule of applicationRules) {
    const { name, method } = rule;
    // No additional rule helps in these cases. With ident, PostgreSQL would look up the router's OS user.
    if (method === "ident" || (needsPassthrough(rule) && lacksPassthrough)) {
      unroutable.push({ name, commands: [] });
      continue;
    }

    const results = routers.map((router) => {
      const origin: HbaOrigin = { address: ipBytes(router) ?? ANY_ADDRESS, isSameHost, isSameNet: "yes" };
      return { router, rejections: rejectionsOf(rule, rules, origin) };
    });
    if (results.every(({ rejections }) => rejections.length === 0)) continue;

    const withoutRule = results.filter(({ rejections }) => rejections.includes("no_proxy_entry"));
    // A trust rule for a router would admit every OS user of its machine.
    const commands = method === "trust" ? [] : withoutRule.map(({ router }) => commandFor(rule, router));
    unroutable.push({ name, commands });
  }
  return unroutable;
}

/** Whether a rule needs the client's own encrypted connection to reach PostgreSQL. */
function needsPassthrough({ type, method, options }: ParsedHbaRule): boolean {
  return type === "hostgssenc" || method === "cert" || options.includes("clientcert");
}
