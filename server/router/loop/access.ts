import { ipBytes } from "../../../base/mod.ts";
import {
  type Detour,
  type Fit,
  fitsAddress,
  type HbaOrigin,
  isWithin,
  type Objection,
  objectionTo,
  objectionToHidden,
  parseHba,
} from "../../../pg/hba/mod.ts";
import type { Login } from "../wire/mod.ts";

/** Who may connect to the servers, as their rules say. */
export interface AccessSettings {
  /** pgraft's own pg_hba lines, which come before the users' rules. */
  readonly ownHba?: string;
  /** The rules of this node's file. They count until the cluster has its own. */
  readonly hba: string;
  /** The superuser, and roles of pgraft's own. */
  readonly guarded: readonly string[];
}

/** A client that is about to be let through to a server. */
export interface Passage {
  /** Where the client is. */
  readonly client: string;
  /** The address that the server sees, and its own. */
  readonly seen: string;
  readonly server: string;
  /** The versions of the rules that the server may apply; null if they are not known. */
  readonly hbaVersions: readonly number[] | null;
  readonly encryption: Detour["encryption"];
  /** Null where it can't be read. */
  readonly login: Login | null;
}

/** Holds clients' own addresses against the servers' rules: PostgreSQL sees the router's. */
export interface Access {
  /** Takes the cluster's rules, by version. */
  setRules(texts: ReadonlyMap<number, string>): void;
  /**
   * Whether whoever connects from one address may tell that a client is at another. Clients on this machine are
   * let through as such, so no other machine may speak of one.
   */
  mayTell(teller: string, client: string, nowMs: number): boolean;
  /** Why a client may not pass, in PostgreSQL's words; null where it may. */
  refuse(passage: Passage, nowMs: number): string | null;
}

/** An address of this machine, and its network. */
interface Interface {
  readonly address: Uint8Array;
  readonly mask: Uint8Array;
}

/** For so long the addresses of this machine are believed. */
const INTERFACES_MS = 5000;
/** So many answers about logins that can't be read are remembered. */
const MAX_ANSWERS = 1000;

/**
 * Makes what decides who may pass.
 *
 * @param settings The rules.
 */
export function createAccess(settings: AccessSettings): Access {
  const ofFile = createRuleCheck(settings, settings.hba);
  let checks = new Map<number, RuleCheck>();
  const own: { interfaces: readonly Interface[]; untilMs: number } = {
    interfaces: [],
    untilMs: -Infinity,
  };

  function interfacesAt(nowMs: number): readonly Interface[] {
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
    mayTell: (teller, client, nowMs) => {
      const interfaces = interfacesAt(nowMs);
      const isHere = (host: string): boolean =>
        isOwn(ipBytes(host) ?? new Uint8Array(), interfaces);
      return !isHere(client) || isHere(teller);
    },
    refuse: (passage, nowMs) => {
      const interfaces = interfacesAt(nowMs);
      const client = originOf(passage.client, passage.server, interfaces);
      const seen = originOf(passage.seen, passage.server, interfaces);
      // Who is on this machine may come to the server from its address too.
      if (!client || !seen || isOwn(client.address, interfaces)) return null;
      const { encryption, login, hbaVersions } = passage;
      if (hbaVersions === null) {
        return "the pg_hba rules of the server are changing: try again";
      }
      for (const version of hbaVersions) {
        const check = checks.get(version) ?? ofFile;
        const objection = check({ client, seen, encryption }, login);
        if (objection) return wordsOf(objection, passage);
      }
      return null;
    },
  };
}

/** Checks a client against one set of rules. The login is null if it is encrypted. */
type RuleCheck = (
  detour: Omit<Detour, "login" | "guarded">,
  login: Login | null,
) => Objection | null;

function createRuleCheck(
  { ownHba = "", guarded }: AccessSettings,
  text: string,
): RuleCheck {
  const rules = parseHba(`${ownHba}\n${text}`);
  const answers = new Map<string, Objection | null>();
  return (detour, login) => {
    if (login !== null) {
      return objectionTo(rules, { ...detour, login, guarded });
    }
    const key =
      [detour.client, detour.seen].flatMap((origin) =>
        rules.map(({ address }) => fitsAddress(address, origin)[0])
      ).join("") + detour.encryption;
    const known = answers.get(key);
    if (known !== undefined) return known;
    const answer = objectionToHidden(rules, detour);
    if (answers.size >= MAX_ANSWERS) answers.clear();
    answers.set(key, answer);
    return answer;
  };
}

function readInterfaces(): Interface[] {
  return Deno.networkInterfaces().flatMap(({ address, netmask }) => {
    const [own, mask] = [ipBytes(address), ipBytes(netmask)];
    return own && mask ? [{ address: own, mask }] : [];
  });
}

function isOwn(
  address: Uint8Array,
  interfaces: readonly Interface[],
): boolean {
  return interfaces.some((one) => isSame(one.address, address));
}

function isSame(one: Uint8Array, other: Uint8Array): boolean {
  return one.length === other.length &&
    one.every((byte, at) => byte === other[at]);
}

/** How a server sees an address. Of a server elsewhere one address is known, and the network where this node is in it. */
function originOf(
  host: string,
  server: string,
  interfaces: readonly Interface[],
): HbaOrigin | null {
  const [address, at] = [ipBytes(host), ipBytes(server)];
  if (!address || !at) return null;
  const fit = (holds: boolean, otherwise: Fit = "no"): Fit =>
    holds ? "yes" : otherwise;
  const isIn = (networks: readonly Interface[]): boolean =>
    networks.some((one) => isWithin(address, one.address, one.mask));
  if (isOwn(at, interfaces)) {
    return {
      address,
      isSameHost: fit(isOwn(address, interfaces)),
      isSameNet: fit(isIn(interfaces)),
    };
  }
  const shared = interfaces.filter((one) =>
    isWithin(at, one.address, one.mask)
  );
  return {
    address,
    isSameHost: fit(isSame(address, at)),
    isSameNet: fit(isIn(shared), "maybe"),
  };
}

const ENCRYPTIONS: Readonly<Record<Detour["encryption"], string>> = {
  none: "no encryption",
  tls: "SSL encryption",
  gss: "GSS encryption",
};

function wordsOf(
  objection: Objection,
  { client, seen, encryption, login }: Passage,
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
    case "guarded":
      return `no pg_hba.conf entry names both role and address for ${who}`;
    case "differs":
      return `pg_hba.conf asks for ${objection.asked} for ${who}, ` +
        `but for ${objection.seen} for the router's host "${seen}"`;
  }
}
