import { Problem } from "../request/mod.ts";

/** How long a rendered page is cached. */
const CACHE_MS = 1000;
/** The maximum number of responses per cached page. A scraper polls only every few seconds. */
const MAX_RESPONSES = 50;

/** The body of `/metrics`, rendered at most once a second. */
export interface MetricsPage {
  /**
   * Returns the text.
   *
   * @throws {Problem} If the rate limit is exceeded.
   */
  read(): Promise<string>;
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
  let page: { text: Promise<string>; atMs: number; answers: number } | null =
    null;
  return {
    read: () => {
      const now = nowMs();
      if (page === null || now - page.atMs >= CACHE_MS) {
        page = { text: Promise.resolve(render()), atMs: now, answers: 0 };
      }
      page.answers += 1;
      if (page.answers <= MAX_RESPONSES) return page.text;
      throw new Problem(
        "busy",
        `More than ${MAX_RESPONSES} requests for /metrics arrived within a second`,
        { headers: { "retry-after": "1" } },
      );
    },
    invalidate: () => void (page = null),
  };
}
