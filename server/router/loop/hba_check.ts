import { ipBytes } from "../../../base/mod.ts";
import {
  findEncryptedHbaBypass,
  findHbaBypass,
  type HbaBypass,
  type HbaMatch,
  type HbaOrigin,
  isInNetwork,
  matchHbaAddress,
  mayTrustClient,
  parseHba,
  type ProxiedLogin,
} from "../../../pg/protocol/mod.ts";
import type { Login } from "../wire/startup.ts";

/** The servers' client authentication rules. */
export interface HbaCheckSettings {
  /** pgraft's own pg_hba lines, which come before the users' rules. */
  readonly ownHba?: string;
  /** The rules of this node's file. They count until the cluster has its own. */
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
  /** Null if the startup packet is encrypted or unreadable. */
  readonly login: Login | null;
}

/** Checks a client's real address against pg_hba.conf, because PostgreSQL sees only the router's. */
export interface HbaCheck {
  /** Takes the cluster's rules, by version. */
  setRules(texts: ReadonlyMap<number, string>): void;
  /**
   * Whether a proxy may claim this client address in a PROXY header. Local clients skip the check, so a remote proxy
   * must not claim a local address.
   */
  mayClaimAddress(proxy: string, client: string, nowMs: number): boolean;
  judge(connection: RelayedConnection, nowMs: number): HbaVerdict;
}

/** Whether a client may log in. */
export type HbaVerdict =
  /** `why` is in PostgreSQL's wording. */
  | { readonly kind: "refused"; readonly why: string }
  /** With `needsProof`, a server that asks for no password has applied another address's rule, as behind NAT. */
  | { readonly kind: "admitted"; readonly needsProof: boolean };

/** An address of this machine, and its network. */
interface NetworkInterface {
  readonly address: Uint8Array;
  readonly mask: Uint8Array;
}

/** How long this machine's addresses are cached. */
const INTERFACES_MS = 5000;
/** The size of the cache of results for unreadable logins. */
const MAX_ANSWERS = 1000;

/**
 * Creates the pg_hba check.
 *
 * @param settings The rules.
 */
export function createHbaCheck(settings: HbaCheckSettings): HbaCheck {
  const ofFile = createRuleCheck(settings, settings.hba);
  let checks = new Map<number, RuleCheck>();
  const own: { interfaces: readonly NetworkInterface[]; untilMs: number } = {
    interfaces: [],
    untilMs: -Infinity,
  };

  function interfacesAt(nowMs: number): readonly NetworkInterface[] {
    if (nowMs >= own.untilMs) {
      own.interfaces = readInterfaces();
      own.untilMs = nowMs + INTERFACES_MS;
    }
    return own.interfaces;
  }

  return {
    setRules: (texts) => {
      checks = new Map([...texts].map(([version, text]) => [
        version,
        checks.get(version) ?? createRuleCheck(settings, text),
      ]));
    },
    mayClaimAddress: (proxy, client, nowMs) => {
      const interfaces = interfacesAt(nowMs);
      const isHere = (host: string): boolean =>
        isOwn(ipBytes(host) ?? new Uint8Array(), interfaces);
      return !isHere(client) || isHere(proxy);
    },
    judge: (connection, nowMs) => {
      const refused = (why: string): HbaVerdict => ({ kind: "refused", why });
      const interfaces = interfacesAt(nowMs);
      const client = originOf(connection.client, connection.server, interfaces);
      const seen = originOf(connection.seen, connection.server, interfaces);
      if (!client || !seen) {
        return refused(
          `the router can't check the addresses "${connection.client}" and "${connection.seen}" against pg_hba.conf`,
        );
      }
      // A local client could also connect to the server directly from this machine's address.
      if (isOwn(client.address, interfaces)) {
        return { kind: "admitted", needsProof: false };
      }
      const { encryption, login, hbaVersions } = connection;
      if (hbaVersions === null) {
        return refused(
          "the pg_hba rules of the server are changing: try again",
        );
      }
      let needsProof = login !== null;
      for (const version of hbaVersions) {
        const { objection, mayTrust } = (checks.get(version) ?? ofFile)({
          client,
          seen,
          encryption,
        }, login);
        if (objection) return refused(describeObjection(objection, connection));
        needsProof &&= !mayTrust;
      }
      return { kind: "admitted", needsProof };
    },
  };
}

/** Checks a client against one set of rules. The login is null if it is encrypted. */
type RuleCheck = (
  detour: Omit<ProxiedLogin, "login" | "guarded">,
  login: Login | null,
) => { readonly objection: HbaBypass | null; readonly mayTrust: boolean };

function createRuleCheck(
  { ownHba = "", guarded }: HbaCheckSettings,
  text: string,
): RuleCheck {
  const rules = parseHba(`${ownHba}\n${text}`);
  const answers = new Map<string, HbaBypass | null>();
  return (detour, login) => {
    if (login !== null) {
      const proxied = { ...detour, login, guarded };
      return {
        objection: findHbaBypass(rules, proxied),
        mayTrust: mayTrustClient(rules, proxied),
      };
    }
    const key =
      [detour.client, detour.seen].flatMap((origin) =>
        rules.map(({ address }) => matchHbaAddress(address, origin)[0])
      ).join("") + detour.encryption;
    const known = answers.get(key);
    if (known !== undefined) return { objection: known, mayTrust: true };
    const answer = findEncryptedHbaBypass(rules, detour);
    if (answers.size >= MAX_ANSWERS) answers.clear();
    answers.set(key, answer);
    return { objection: answer, mayTrust: true };
  };
}

function readInterfaces(): NetworkInterface[] {
  return Deno.networkInterfaces().flatMap(({ address, netmask }) => {
    const [own, mask] = [ipBytes(address), ipBytes(netmask)];
    return own && mask ? [{ address: own, mask }] : [];
  });
}

function isOwn(
  address: Uint8Array,
  interfaces: readonly NetworkInterface[],
): boolean {
  return interfaces.some((one) => isSame(one.address, address));
}

function isSame(one: Uint8Array, other: Uint8Array): boolean {
  return one.length === other.length &&
    one.every((byte, at) => byte === other[at]);
}

/**
 * Evaluates samehost and samenet as the server would. Of a remote server only one address is known, and its network
 * only if this node shares it.
 */
function originOf(
  host: string,
  server: string,
  interfaces: readonly NetworkInterface[],
): HbaOrigin | null {
  const [address, at] = [ipBytes(host), ipBytes(server)];
  if (!address || !at) return null;
  const fit = (holds: boolean, otherwise: HbaMatch = "no"): HbaMatch =>
    holds ? "yes" : otherwise;
  const isIn = (networks: readonly NetworkInterface[]): boolean =>
    networks.some((one) => isInNetwork(address, one.address, one.mask));
  if (isOwn(at, interfaces)) {
    return {
      address,
      isSameHost: fit(isOwn(address, interfaces)),
      isSameNet: fit(isIn(interfaces)),
    };
  }
  const shared = interfaces.filter((one) =>
    isInNetwork(at, one.address, one.mask)
  );
  return {
    address,
    isSameHost: fit(isSame(address, at)),
    isSameNet: fit(isIn(shared), "maybe"),
  };
}

const ENCRYPTIONS: Readonly<Record<ProxiedLogin["encryption"], string>> = {
  none: "no encryption",
  tls: "SSL encryption",
  gss: "GSS encryption",
};

function describeObjection(
  objection: HbaBypass,
  { client, seen, encryption, login }: RelayedConnection,
): string {
  const what = login === null
    ? []
    : login.isPhysical
    ? [`user "${login.user}"`]
    : [`user "${login.user}"`, `database "${login.database}"`];
  const kind = login?.isPhysical ? "replication connection from " : "";
  const who = [`${kind}host "${client}"`, ...what, ENCRYPTIONS[encryption]]
    .join(", ");
  switch (objection.kind) {
    case "no_entry":
      return `no pg_hba.conf entry for ${who}`;
    case "rejected":
      return `pg_hba.conf rejects connection for ${who}`;
    case "no_proxy_entry":
      return `pg_hba.conf admits ${who}, but not the router's host "${seen}"`;
    case "guarded":
      return `no pg_hba.conf entry names both role and address for ${who}`;
    case "differs":
      return `pg_hba.conf asks for ${objection.asked} for ${who}, ` +
        `but for ${objection.seen} for the router's host "${seen}"`;
  }
}
