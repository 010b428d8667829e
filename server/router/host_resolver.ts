/**
 * Resolves the host names in a routing table. Relaying needs IP addresses, and a new table must not wait for DNS, so
 * lookups run in the background.
 *
 * @module
 */
import { lookup } from "node:dns/promises";
import { isIP } from "node:net";
import type { Clock } from "../../base/mod.ts";
import { logAtDebug } from "../platform/observe/logger.ts";
import type { RoutingTable, RoutingTarget } from "./data_path/route_table.ts";

/** How long a resolved address is cached. */
const ADDRESS_TTL_MS = 5000;
const LOOKUP_RETRY_MS = 1000;
/** The maximum number of cached hosts. A cluster has far fewer members. */
const MAX_HOSTS = 1000;

interface CachedAddress {
  /** Null until a lookup has succeeded. */
  address: string | null;
  /** When the next lookup is due. */
  dueMs: number;
  isResolving: boolean;
}

/** A cache of addresses. It calls `onChange` when a lookup has returned a new one. */
export class HostResolver {
  readonly #cache = new Map<string, CachedAddress>();

  constructor(private readonly clock: Clock, private readonly onChange: () => void) {}

  /** Replaces host names by their cached addresses. Omits the targets that are not resolved yet. */
  resolveTable(table: RoutingTable): RoutingTable {
    const primary = this.#resolve(table.primary);
    return {
      ...table,
      primary,
      why: table.primary && !primary ? `Could not resolve host name ${table.primary.host}` : table.why,
      standbys: this.#resolveAll(table.standbys),
      servers: this.#resolveAll(table.servers),
      fallback: this.#resolve(table.fallback),
      lastResort: this.#resolve(table.lastResort),
    };
  }

  /** Makes a new lookup due at the next use of each host. The known addresses stay in use until it succeeds. */
  expireAll(): void {
    for (const entry of this.#cache.values()) entry.dueMs = -Infinity;
  }

  #resolveAll(targets: readonly RoutingTarget[]): RoutingTarget[] {
    return targets.map((target) => this.#resolve(target)).filter((target) => target !== null);
  }

  /** Returns the target with its last known address, or null without one. Starts a lookup if one is due. */
  #resolve(target: RoutingTarget | null): RoutingTarget | null {
    if (target === null || isIP(target.host) !== 0) return target;
    const entry = this.#cache.get(target.host) ?? { address: null, dueMs: -Infinity, isResolving: false };
    if (this.#cache.size < MAX_HOSTS) this.#cache.set(target.host, entry);

    // Not awaited or owned: a lookup can't be aborted, and a stop must not wait for it.
    if (!entry.isResolving && this.clock.nowMs() >= entry.dueMs) this.#lookUp(target.host, entry);
    return entry.address ? { ...target, host: entry.address } : null;
  }

  async #lookUp(host: string, entry: CachedAddress): Promise<void> {
    const startedMs = this.clock.nowMs();
    entry.isResolving = true;
    entry.dueMs = startedMs + ADDRESS_TTL_MS;
    try {
      const { address } = await lookup(host);
      if (address === entry.address) return;
      entry.address = address;
      this.onChange();
    } catch (error) {
      // After any failure the last known address stays in use.
      logAtDebug(`The router could not resolve ${host}`)(error);
      entry.dueMs = startedMs + LOOKUP_RETRY_MS;
    } finally {
      entry.isResolving = false;
    }
  }
}
