/**
 * A DNS fallback for connections between nodes. The outage that causes a failover may take the name server down too, so
 * nodes remember each other's last known addresses.
 *
 * @module
 */
import { lookup } from "node:dns/promises";
import { isIP } from "node:net";
import { type Clock, systemClock } from "../clock.ts";
import { withTimeout } from "../wait.ts";

/** The minimum interval between two lookups of a name. */
export const LOOKUP_INTERVAL_MS = 1000;
/** A lookup counts as failed after this time, until it answers. The resolver's own timeout is many seconds. */
export const LOOKUP_TIMEOUT_MS = 200;
/** Beyond this many names the oldest is evicted. A cluster has far fewer members. */
const MAX_HOSTS = 1000;

interface Entry {
  addresses: readonly string[];
  /** When the latest lookup started; -Infinity before the first, which is therefore due at once. */
  startedAtMs: number;
  /** The lookup in flight, if any. */
  pending: Promise<void> | null;
  /** Set when a lookup fails or times out, and cleared when one succeeds. */
  isFailing: boolean;
}

/**
 * Caches the addresses of host names. A failed lookup keeps them, even "no such name", and a successful one replaces
 * them. IP addresses are not cached.
 */
export class AddressCache {
  readonly #entries = new Map<string, Entry>();

  constructor(private readonly clock: Clock, private readonly resolve: (host: string) => Promise<readonly string[]>) {}

  /** Returns the last answer, or none, and refreshes it in the background. */
  lastKnown(host: string): readonly string[] {
    return this.#refresh(host)?.addresses ?? [];
  }

  /** Returns the addresses to use because DNS fails. If there are none, the caller connects by name. */
  async fallbackFor(host: string): Promise<readonly string[]> {
    const entry = this.#refresh(host);
    if (!entry || entry.addresses.length === 0) return [];
    // Give a lookup in flight the rest of its timeout. If DNS is already known to fail, do not delay the caller.
    if (entry.pending && !entry.isFailing) {
      const timeoutMs = entry.startedAtMs + LOOKUP_TIMEOUT_MS - this.clock.nowMs();
      const finished = await withTimeout(entry.pending, { clock: this.clock, timeoutMs });
      if (!finished) entry.isFailing = true;
    }
    return entry.isFailing ? entry.addresses : [];
  }

  /** Starts a lookup if one is due. Only one runs per name, because it blocks a thread and cannot be aborted. */
  #refresh(host: string): Entry | null {
    // The host of a URL has an IPv6 address in brackets.
    if (isIP(host) !== 0 || host.startsWith("[")) return null;
    const entry = this.#entries.get(host) ?? this.#add(host);
    const nowMs = this.clock.nowMs();
    if (entry.pending || nowMs - entry.startedAtMs < LOOKUP_INTERVAL_MS) return entry;
    entry.startedAtMs = nowMs;

    // Every resolver error means the same here. A caller without cached addresses sees it when it connects by name.
    const onFailure = (): void => {
      entry.isFailing = true;
    };
    entry.pending = this.resolve(host)
      .then((addresses) => this.#record(entry, addresses), onFailure)
      .finally(() => {
        entry.pending = null;
      });
    return entry;
  }

  #add(host: string): Entry {
    const [oldest] = this.#entries.keys();
    if (oldest !== undefined && this.#entries.size >= MAX_HOSTS) this.#entries.delete(oldest);
    const entry = { addresses: [], startedAtMs: -Infinity, pending: null, isFailing: false };
    this.#entries.set(host, entry);
    return entry;
  }

  #record(entry: Entry, addresses: readonly string[]): void {
    const before = new Set(entry.addresses);
    const after = new Set(addresses);
    entry.isFailing = false;

    // Name servers rotate their answers. That is no change, so keep the order: a caller that sees a different
    // list may restart its WAL stream.
    if (before.symmetricDifference(after).size === 0) return;
    entry.addresses = [...after];
    // The address of a deleted pod can be given to another member. It then no longer leads to the former owner.
    const gained = after.difference(before);
    for (const other of this.#entries.values()) {
      if (other.isFailing) other.addresses = other.addresses.filter((address) => !gained.has(address));
    }
  }
}

/** The cache for this process's connections to other nodes. */
export const PEER_ADDRESSES: AddressCache = new AddressCache(
  systemClock(),
  async (host) => (await lookup(host, { all: true })).map(({ address }) => address),
);
