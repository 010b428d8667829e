import { Buffer } from "node:buffer";
import { ipBytes, isLoopback } from "../../../../base/mod.ts";
import {
  findEncryptedHbaBypass,
  findHbaBypass,
  fitsClientRule,
  type HbaBypass,
  type HbaLogin,
  type HbaMatch,
  type HbaOrigin,
  isIdentRule,
  isInNetwork,
  matchHbaAddress,
  parseHba,
  type ProxiedLogin,
} from "../../../../pg/protocol/mod.ts";

/** The servers' client authentication rules. */
export interface HbaCheckSettings {
  /**
   * The rules of this node's file. They count until the cluster has its own. pgraft's own lines are not among them: they
   * admit only its members, which use no router.
   */
  readonly hba: string;
  /** The superuser and pgraft's own roles. */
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
  /** `fits` judges the code of the server's first authentication request. See {@linkcode fitsClientRule}. */
  | { readonly kind: "admitted"; fits(request: number): boolean };

/** An address of this machine, and its network. */
interface NetworkInterface {
  readonly address: Uint8Array;
  readonly mask: Uint8Array;
}

/** How long this machine's addresses are cached. */
const INTERFACES_MS = 5000;
/** The size of the cache of results for unreadable logins. */
const MAX_ANSWERS = 1000;

/** Checks a client's real address against pg_hba.conf, because PostgreSQL sees only the router's. */
export class HbaCheck {
  readonly #ofFile: RuleCheck;
  #checks = new Map<number, RuleCheck>();
  #interfaces: readonly NetworkInterface[] = [];
  #readAtMs = -Infinity;

  constructor(private readonly settings: HbaCheckSettings) {
    this.#ofFile = createRuleCheck(settings, settings.hba);
  }

  /** Takes the cluster's rules, by version. */
  setRules(texts: ReadonlyMap<number, string>): void {
    this.#checks = new Map(
      [...texts]
        .map(([version, text]) => [version, this.#checks.get(version) ?? createRuleCheck(this.settings, text)]),
    );
  }

  /**
   * Whether a proxy may claim this client address in a PROXY header. Local clients skip the check, so a remote proxy
   * must not claim a local address.
   */
  mayClaimAddress(proxy: string, client: string, nowMs: number): boolean {
    const isHere = (host: string): boolean => isOwn(ipBytes(host) ?? new Uint8Array(), this.#interfacesAt(nowMs));
    return !isHere(client) || isHere(proxy);
  }

  judge(connection: RelayedConnection, nowMs: number): HbaVerdict {
    const { server, encryption, login, hbaVersions } = connection;
    const interfaces = this.#interfacesAt(nowMs);
    const client = originOf(connection.client, server, interfaces);
    const seen = originOf(connection.seen, server, interfaces);
    const refused = (why: string): HbaVerdict => ({ kind: "refused", why });
    if (!client || !seen) {
      return refused(
        `the router can't check the addresses "${connection.client}" and "${connection.seen}" against pg_hba.conf`,
      );
    }
    if (hbaVersions === null) return refused("the pg_hba rules of the server are changing: try again");
    // A local client could also connect to the server directly from the router's address.
    const isLocal = isOwn(client.address, interfaces);
    const results = hbaVersions.map((version) =>
      (this.#checks.get(version) ?? this.#ofFile)({ client: isLocal ? seen : client, seen, encryption }, login, isLocal)
    );
    const objection = results.find((one) => one.objection)?.objection;
    if (objection) return refused(describeObjection(objection, connection));
    return { kind: "admitted", fits: (request) => results.some(({ fits }) => fits(request)) };
  }

  #interfacesAt(nowMs: number): readonly NetworkInterface[] {
    if (nowMs - this.#readAtMs < INTERFACES_MS) return this.#interfaces;
    this.#readAtMs = nowMs;
    return this.#interfaces = Deno.networkInterfaces().flatMap((one) => {
      const [address, mask] = [ipBytes(one.address), ipBytes(one.netmask)];
      return address && mask ? { address, mask } : [];
    });
  }
}

/** Checks a client against one set of rules. The login is null if it is encrypted. */
type RuleCheck = (
  proxied: Omit<ProxiedLogin, "login" | "guarded">,
  login: HbaLogin | null,
  isLocal: boolean,
) => { readonly objection: HbaBypass | null; fits(request: number): boolean };

function createRuleCheck({ guarded }: HbaCheckSettings, text: string): RuleCheck {
  const rules = parseHba(text);
  const answers = new Map<string, HbaBypass | null>();
  const hasIdent = rules.some(isIdentRule);
  return (proxied, login, isLocal) => {
    // Only ident can tell a local client from the router.
    if (isLocal && !hasIdent) return { objection: null, fits: () => true };
    if (login !== null) {
      const whole = { ...proxied, login, guarded: isLocal ? [] : guarded };
      return { objection: findHbaBypass(rules, whole), fits: (request) => fitsClientRule(rules, whole, request) };
    }
    const key =
      [proxied.client, proxied.seen].flatMap((origin) =>
        rules.map(({ address }) => matchHbaAddress(address, origin)[0])
      ).join("") + proxied.encryption;
    if (!answers.has(key)) {
      if (answers.size >= MAX_ANSWERS) answers.clear();
      answers.set(key, findEncryptedHbaBypass(rules, proxied));
    }
    return { objection: answers.get(key) ?? null, fits: () => true };
  };
}

function isOwn(address: Uint8Array, interfaces: readonly NetworkInterface[]): boolean {
  return interfaces.some((one) => Buffer.compare(one.address, address) === 0);
}

/**
 * Evaluates samehost and samenet as the server would. Of a remote server only one address is known, and its network
 * only if this node shares it.
 */
function originOf(host: string, server: string, interfaces: readonly NetworkInterface[]): HbaOrigin | null {
  const [address, at] = [ipBytes(host), ipBytes(server)];
  if (!address || !at) return null;
  const fit = (holds: boolean, otherwise: HbaMatch = "no"): HbaMatch => holds ? "yes" : otherwise;
  const isIn = (networks: readonly NetworkInterface[]): boolean =>
    networks.some((one) => isInNetwork(address, one.address, one.mask));
  if (isOwn(at, interfaces) || isLoopback(server)) {
    return { address, isSameHost: fit(isOwn(address, interfaces)), isSameNet: fit(isIn(interfaces)) };
  }
  const shared = interfaces.filter((one) => isInNetwork(at, one.address, one.mask));
  return { address, isSameHost: fit(Buffer.compare(address, at) === 0), isSameNet: fit(isIn(shared), "maybe") };
}

const ENCRYPTIONS: Readonly<Record<ProxiedLogin["encryption"], string>> = {
  none: "no encryption",
  tls: "SSL encryption",
  gss: "GSS encryption",
};

function describeObjection(objection: HbaBypass, { client, seen, encryption, login }: RelayedConnection): string {
  const what = login === null
    ? []
    : login.isPhysical
    ? [`user "${login.user}"`]
    : [`user "${login.user}"`, `database "${login.database}"`];
  const kind = login?.isPhysical ? "replication connection from " : "";
  const who = [`${kind}host "${client}"`, ...what, ENCRYPTIONS[encryption]].join(", ");
  switch (objection.kind) {
    case "no_entry":
      return `no pg_hba.conf entry for ${who}`;
    case "rejected":
      return `pg_hba.conf rejects connection for ${who}`;
    case "no_proxy_entry":
      return `pg_hba.conf admits ${who}, but not the router's host "${seen}"`;
    case "trusted":
      return `pg_hba.conf trusts the router's host "${seen}", so the router passes no encryption through for ${who}`;
    case "ident":
      return `an ident rule in pg_hba.conf would authenticate the router instead of ${who}: use another method`;
    case "guarded":
      return `no pg_hba.conf entry names both role and address for ${who}`;
    case "differs":
      return `pg_hba.conf asks for ${objection.asked} for ${who}, ` +
        `but for ${objection.seen} for the router's host "${seen}"`;
  }
}
