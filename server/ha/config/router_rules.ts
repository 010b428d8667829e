/**
 * Finds the pg_hba rules whose clients can log in directly but not through a router, because PostgreSQL then sees the
 * router's address.
 *
 * For example, `host app app 10.1.0.0/16 scram-sha-256` admits a client at 10.1.0.5. Through a router at 10.2.0.1, the
 * same login matches no rule until an equivalent one is added for 10.2.0.1/32.
 *
 * @module
 */
import { ipBytes, quoteShellWord } from "../../../base/mod.ts";
import type { NamedHbaRule } from "../../../pg/cluster/mod.ts";
import {
  findHbaBypass,
  type HbaOrigin,
  isLocalhost,
  matchHbaAddress,
  type ParsedHbaRule,
  parseNamedHba,
  possibleMatches,
} from "../../../pg/protocol/mod.ts";
import type { NodeConfig } from "../../platform/config/node_config.ts";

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
