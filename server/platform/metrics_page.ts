/**
 * Protects a node from frequent scrapes of its metrics.
 *
 * @module
 */
import { busyProblem } from "./http/problem.ts";
import type { RouteCall } from "./http/route.ts";

/** How long a rendered page is cached. */
const CACHE_MS = 1000;
/** How many unauthenticated requests one address may make per cache period. A scraper polls only every few seconds. */
const MAX_RESPONSES = 50;
/** After this many unauthenticated requests in total, each address is limited to one. */
const BUSY_RESPONSES = 200;

/**
 * Caches and rate-limits `/metrics`. Rendering blocks the main thread for milliseconds, and the route may be public.
 */
export class MetricsPage {
  /** The responses to callers without a token since the page was rendered, by address. */
  readonly #countByAddress = new Map<string, number>();
  /** The sum of those counts. */
  #total = 0;
  /** A pending render is cached too, so that concurrent requests share it. So is a failed one, until it expires. */
  #text: string | Promise<string> = "";
  #expiresAtMs = -Infinity;

  constructor(private readonly render: () => string | Promise<string>, private readonly nowMs: () => number) {}

  /** @throws {Problem} If the rate limit is exceeded. */
  read({ from, identity }: Pick<RouteCall, "from" | "identity">): string | Promise<string> {
    const nowMs = this.nowMs();
    if (nowMs >= this.#expiresAtMs) {
      this.#text = this.render();
      this.#expiresAtMs = nowMs + CACHE_MS;
      this.#countByAddress.clear();
      this.#total = 0;
    }
    const isAuthenticated = identity.caller !== "nobody";
    if (isAuthenticated) return this.#text;

    const count = this.#countByAddress.get(from) ?? 0;
    const limit = this.#total < BUSY_RESPONSES ? MAX_RESPONSES : 1;
    if (count >= limit) {
      throw busyProblem("Rate limit for /metrics exceeded for this address; authenticate with a token");
    }

    this.#countByAddress.set(from, count + 1);
    this.#total += 1;
    return this.#text;
  }

  /** Makes the next request render the page again, and begin a new rate limit period. */
  invalidate(): void {
    this.#expiresAtMs = -Infinity;
  }
}
