import { Problem } from "../request/mod.ts";
import type { RouteCall } from "../http/mod.ts";

/** How long a rendered page is cached. */
const CACHE_MS = 1000;
/** The responses per cached page to one address without a token. A scraper polls only every few seconds. */
const MAX_RESPONSES = 50;
/** After this many responses in all, each address gets one. */
const BUSY_RESPONSES = 200;

/** The body of `/metrics`, rendered at most once a second. */
export interface MetricsPage {
  /**
   * Returns the text.
   *
   * @throws {Problem} If the rate limit is exceeded.
   */
  read(call: Pick<RouteCall, "from" | "identity">): Promise<string>;
  /** Drops the cached page. */
  invalidate(): void;
}

/**
 * Creates the cached metrics page. Rendering blocks the main thread for milliseconds, and the route may be
 * unauthenticated.
 *
 * @param render Renders the page.
 * @param nowMs The time.
 */
export function createMetricsPage(
  render: () => string | Promise<string>,
  nowMs: () => number,
): MetricsPage {
  let page: {
    text: Promise<string>;
    atMs: number;
    answers: Map<string, number>;
    total: number;
  } | null = null;
  return {
    read: ({ from, identity }) => {
      const now = nowMs();
      if (page === null || now - page.atMs >= CACHE_MS) {
        page = {
          text: Promise.resolve(render()),
          atMs: now,
          answers: new Map(),
          total: 0,
        };
      }
      if (identity.right !== null) return page.text;
      const answers = page.answers.get(from) ?? 0;
      if (answers < (page.total < BUSY_RESPONSES ? MAX_RESPONSES : 1)) {
        page.answers.set(from, answers + 1);
        page.total += 1;
        return page.text;
      }
      throw new Problem(
        "busy",
        "Too many requests for /metrics came from this address within a second; send a token",
        { headers: { "retry-after": "1" } },
      );
    },
    invalidate: () => void (page = null),
  };
}
