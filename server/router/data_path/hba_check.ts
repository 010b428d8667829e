/**
 * Enforces pg_hba.conf for relayed clients. PostgreSQL sees only the router's address, so the router refuses a client
 * that would gain access through it. pg/protocol compares the rules; this file supplies the addresses and the caches.
 *
 * @module
 */
import {
  findEncryptedHbaBypass,
  findHbaBypass,
  fitsClientRule,
  type HbaBypass,
  type HbaLogin,
  type HbaOrigin,
  isIdentRule,
  matchHbaAddress,
  parseHba,
  type ProxiedLogin,
} from "../../../pg/protocol/mod.ts";
import { LocalNetworks } from "./local_networks.ts";

/** The servers' client authentication rules. */
export interface HbaCheckSettings {
  /**
   * The rules of this node's file. They apply until the cluster has its own. pgraft's own lines are not among them:
   * they admit only its members, which use no router.
   */
  readonly hba: string;
  /** The superuser and pgraft's own roles. A remote client needs a rule that names both role and address. */
  readonly guarded: readonly string[];
}

/** A client connection that is about to be relayed to a server. */
export interface RelayedConnection {
  /** The client's IP address. */
  readonly client: string;
  /** The router's address, which the server sees as the client's. */
  readonly seen: string;
  readonly server: string;
  /** The versions of the rules that the server may apply; null if they are not known. */
  readonly hbaVersions: readonly number[] | null;
  readonly encryption: ProxiedLogin["encryption"];
  /** Null if the startup packet is encrypted. */
  readonly login: HbaLogin | null;
}

/** Whether a client may log in. */
export type HbaVerdict =
  /** `why` is in PostgreSQL's wording. */
  | { readonly kind: "refused"; readonly why: string }
  /** `allowsMethod` checks the code of the server's first authentication request. See {@linkcode fitsClientRule}. */
  | { readonly kind: "admitted"; allowsMethod(request: number): boolean };

/** The size of the cache of results for logins whose startup packet is encrypted. */
const MAX_CACHED_RESULTS = 1000;

/** Checks a client's real address against pg_hba.conf, because PostgreSQL sees only the router's. */
export class HbaCheck {
  readonly #fileCheck: RuleCheck;
  #checks = new Map<number, RuleCheck>();
  #texts: ReadonlyMap<number, string> = new Map();
  readonly #networks = new LocalNetworks();

  constructor(private readonly settings: HbaCheckSettings) {
    this.#fileCheck = createRuleCheck(settings, settings.hba);
  }

  /** Takes the cluster's rules, by version. */
  setRules(texts: ReadonlyMap<number, string>): void {
    const checks = new Map<number, RuleCheck>();
    for (const [version, text] of texts) {
      // A restored cluster may use the same version for other rules.
      const cached = this.#texts.get(version) === text ? this.#checks.get(version) : undefined;
      checks.set(version, cached ?? createRuleCheck(this.settings, text));
    }
    this.#texts = texts;
    this.#checks = checks;
  }

  /**
   * Whether a proxy may claim this client address in a PROXY header. Local clients skip the check, so a remote proxy
   * must not claim a local address.
   */
  mayClaimAddress(proxy: string, client: string, nowMs: number): boolean {
    this.#networks.refresh(nowMs);
    return !this.#networks.isLocal(client) || this.#networks.isLocal(proxy);
  }

  /** Checks a connection against every version of the rules that its server may apply. Any of them can refuse it. */
  judge(connection: RelayedConnection, nowMs: number): HbaVerdict {
    const { server, encryption, login, hbaVersions } = connection;
    this.#networks.refresh(nowMs);
    const client = this.#networks.originOf(connection.client, server);
    const seen = this.#networks.originOf(connection.seen, server);
    const refused = (why: string): HbaVerdict => ({ kind: "refused", why });
    if (!client || !seen) {
      return refused(
        `the router cannot check the addresses "${connection.client}" and "${connection.seen}" against pg_hba.conf`,
      );
    }
    if (hbaVersions === null) return refused("the pg_hba rules of the server are changing: try again");

    // A local client could also connect to the server directly from the router's address.
    const isLocal = this.#networks.isLocal(connection.client);
    const proxied = { client: isLocal ? seen : client, seen, encryption };
    // Version 0 stands for the node's own file, which is also used for a version whose text is missing.
    const checks = hbaVersions.map((version) => this.#checks.get(version) ?? this.#fileCheck);
    const results = checks.map((check) => check(proxied, login, isLocal));
    const bypass = results.find((result) => result.bypass)?.bypass;
    if (bypass) return refused(describeBypass(bypass, connection));
    // The server applies just one of the versions, so its authentication request needs to fit only one.
    return { kind: "admitted", allowsMethod: (request) => results.some(({ allowsMethod }) => allowsMethod(request)) };
  }
}

/** Checks a client against one set of rules. `bypass` is how it would circumvent them through the router, if at all. */
type RuleCheck = (
  proxied: Omit<ProxiedLogin, "login" | "guarded">,
  login: HbaLogin | null,
  isLocal: boolean,
) => { readonly bypass: HbaBypass | null; allowsMethod(request: number): boolean };

function createRuleCheck({ guarded }: HbaCheckSettings, text: string): RuleCheck {
  const rules = parseHba(text);
  const cache = new Map<string, HbaBypass | null>();
  const hasIdent = rules.some(isIdentRule);
  return (proxied, login, isLocal) => {
    // Only ident can tell a local client from the router.
    if (isLocal && !hasIdent) return { bypass: null, allowsMethod: () => true };
    if (login !== null) {
      const attempt = { ...proxied, login, guarded: isLocal ? [] : guarded };
      return {
        bypass: findHbaBypass(rules, attempt),
        allowsMethod: (request) => fitsClientRule(rules, attempt, request),
      };
    }

    // Without a login, the result depends only on the encryption and on which rules the two addresses match.
    // The key has one letter for each rule and address: the initial of "yes", "no" or "maybe".
    const matchesOf = (origin: HbaOrigin): string =>
      rules.map(({ address }) => matchHbaAddress(address, origin)[0]).join("");
    const key = matchesOf(proxied.client) + matchesOf(proxied.seen) + proxied.encryption;
    if (!cache.has(key)) {
      if (cache.size >= MAX_CACHED_RESULTS) cache.clear();
      cache.set(key, findEncryptedHbaBypass(rules, proxied));
    }
    return { bypass: cache.get(key) ?? null, allowsMethod: () => true };
  };
}

const ENCRYPTIONS: Readonly<Record<ProxiedLogin["encryption"], string>> = {
  none: "no encryption",
  tls: "SSL encryption",
  gss: "GSS encryption",
};

function describeBypass(bypass: HbaBypass, { client, seen, encryption, login }: RelayedConnection): string {
  const parts = [login?.isPhysical ? `replication connection from host "${client}"` : `host "${client}"`];
  if (login) parts.push(`user "${login.user}"`);
  if (login && !login.isPhysical) parts.push(`database "${login.database}"`);
  const who = [...parts, ENCRYPTIONS[encryption]].join(", ");

  switch (bypass.kind) {
    case "no_entry":
      return `no pg_hba.conf entry for ${who}`;
    case "rejected":
      return `pg_hba.conf rejects connection for ${who}`;
    case "no_proxy_entry":
      return `pg_hba.conf allows ${who}, but not the router's host "${seen}"`;
    case "trusted":
      return `pg_hba.conf trusts the router's host "${seen}", so encrypted passthrough is not allowed for ${who}`;
    case "ident":
      return `an ident rule in pg_hba.conf would authenticate the router instead of ${who}: use another method`;
    case "guarded":
      return `a pg_hba.conf entry with an explicit role name and address is required for ${who}`;
    case "differs":
      return `pg_hba.conf specifies ${bypass.asked} for ${who}, but ${bypass.seen} for the router's host "${seen}"`;
  }
}
