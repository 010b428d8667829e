import { lookup } from "node:dns/promises";
import { isIP } from "node:net";

/** How long a resolved address is cached. */
const MAX_AGE_MS = 5000;
/** The cache size. A cluster has far fewer members. */
const MAX_NAMES = 1000;

interface CachedHost {
  address: string | null;
  askedAtMs: number;
  isAsking: boolean;
}

/** Resolves host names in the background. */
export interface HostResolver {
  /** Returns the cached address of a host; null until the first lookup succeeds. */
  addressOf(host: string): string | null;
}

/**
 * Creates a caching host resolver.
 *
 * @param nowMs The time source.
 * @param onChange Called when an address changes.
 */
export function createHostResolver(
  nowMs: () => number,
  onChange: () => void,
): HostResolver {
  const all = new Map<string, CachedHost>();

  async function ask(host: string, known: CachedHost): Promise<void> {
    known.isAsking = true;
    known.askedAtMs = nowMs();
    try {
      const { address } = await lookup(host);
      const isNew = address !== known.address;
      known.address = address;
      if (isNew) onChange();
    } catch {
      // Keep the last known address.
    } finally {
      known.isAsking = false;
    }
  }

  return {
    addressOf(host): string | null {
      if (isIP(host) !== 0) return host;
      const known = all.get(host) ??
        { address: null, askedAtMs: -Infinity, isAsking: false };
      if (all.size < MAX_NAMES) all.set(host, known);
      const isOld = nowMs() - known.askedAtMs >= MAX_AGE_MS;
      if (isOld && !known.isAsking) void ask(host, known);
      return known.address;
    },
  };
}
