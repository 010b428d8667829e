/**
 * Finds the routers whose address no pg_hba rule admits. No client can log in through such a router, but its self-test
 * passes, because that uses a rule of pgraft's own.
 *
 * @module
 */
import { type Clock, ipBytes, ipText, isLoopback, PEER_ADDRESSES } from "../../base/mod.ts";
import { newestConfig } from "../../pg/cluster/mod.ts";
import { parseNamedHba } from "../../pg/protocol/mod.ts";
import type { Ha } from "../ha/ha.ts";
import { admitsAnyHost } from "../postgres/unsafe_hba.ts";
import { POLL_MS } from "./router_update.ts";

const FORGOTTEN_MS = 5 * POLL_MS;
const MAX_ADDRESSES = 1024;
const MAX_REPORTED = 5;

/** A router, and the IP address from which it connects to PostgreSQL. */
export interface RouterAddress {
  /** The API caller of a standalone router, which names its token; null for a node's own router. */
  readonly caller: string | null;
  readonly address: string;
}

/** A router that no rule admits. */
export interface UnadmittedRouter extends RouterAddress {
  /** Adds a rule for it. Null if a `reject` rule might hide the new one, or is meant to keep the router out. */
  readonly command: string | null;
}

/**
 * The addresses at which this node's PostgreSQL sees standalone routers.
 *
 * The source of a poll is such an address only if the poll took the same path, with the same address translation. So
 * it must have been sent to PostgreSQL's host, and not through loopback, a proxy or another network.
 */
export class StandaloneAddresses {
  readonly #seen = new Map<string, { readonly router: RouterAddress; readonly atMs: number }>();

  /** `postgresHost` is the host that this node advertises for PostgreSQL. */
  constructor(private readonly postgresHost: string, private readonly clock: Pick<Clock, "nowMs">) {}

  /** Records a poll. `apiHost` is where the router has sent it; undefined if it may have used a proxy. */
  record(caller: string, from: string, apiHost: string | undefined): void {
    const bytes = ipBytes(from);
    const isSameHost = apiHost?.toLowerCase() === this.postgresHost.toLowerCase();
    const isFromLocalProxy = isLoopback(from) && !isLoopback(this.postgresHost);
    if (bytes === null || !isSameHost || isFromLocalProxy) return;

    const router = { caller, address: ipText(bytes) };
    const key = `${caller} ${router.address}`;
    if (this.#seen.has(key) || this.#seen.size < MAX_ADDRESSES) {
      this.#seen.set(key, { router, atMs: this.clock.nowMs() });
    }
  }

  /** Lists the routers that have polled recently, and forgets the others. */
  list(): RouterAddress[] {
    for (const [key, { atMs }] of this.#seen) {
      if (this.clock.nowMs() - atMs > FORGOTTEN_MS) this.#seen.delete(key);
    }
    return [...this.#seen.values()].map(({ router }) => router);
  }
}

/** Returns those of a node's own router and the given standalone ones that the newest rules do not admit. */
export function findUnadmittedRouters(ha: Ha, standalone: readonly RouterAddress[]): UnadmittedRouter[] {
  const config = newestConfig(ha.state());
  if (!config || !ha.local) return [];
  const { postgresql, router } = ha.node.config;
  const rules = parseNamedHba(config.hba);
  const hasTls = postgresql.tlsCert !== null;
  const isAdmitted = (addresses: readonly string[]): boolean => admitsAnyHost(rules, addresses, hasTls);

  const unadmitted = standalone.filter(({ address }) => !isAdmitted([address]));
  // The node's router may connect from any address of its name. A name that is not resolved yet is not judged.
  const { host } = postgresql.advertise;
  const ownAddresses = ipBytes(host) ? [host] : PEER_ADDRESSES.lastKnown(host);
  const [address] = ownAddresses;
  const hasRouter = router.readWrite !== null || router.readOnly !== null;
  if (hasRouter && address !== undefined && !isAdmitted(ownAddresses)) {
    // Linux connects to every loopback address from 127.0.0.1.
    unadmitted.unshift({ caller: null, address: address.startsWith("127.") ? "127.0.0.1" : address });
  }

  const hasReject = rules.some(({ method }) => method === "reject");
  return unadmitted.slice(0, MAX_REPORTED)
    .map((one) => ({ ...one, command: hasReject ? null : formatAdmitCommand(one.address, hasTls) }));
}

/** Builds the command that adds a rule for a router's address. */
export function formatAdmitCommand(address: string, hasTls: boolean): string {
  const network = `${address}/${address.includes(":") ? 128 : 32}`;
  const rule = `${hasTls ? "hostssl" : "host"} all all ${network} scram-sha-256`;
  return `pgraft ctl config hba add router_${address.replaceAll(/\W/g, "_")} '${rule}'`;
}
