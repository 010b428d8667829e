import { Problem } from "../http/mod.ts";

/** For how long a text is the answer to all who ask. */
const FRESH_MS = 1000;
/** How many are answered with the same text; a scraper asks once in seconds. */
const MAX_ANSWERS = 50;

/** What `/metrics` says: it is written once a second at most, however many ask. */
export interface MetricsPage {
  /**
   * Returns the text.
   *
   * @throws {Problem} When too many have asked for it.
   */
  read(): Promise<string>;
  /** Has the next one who asks see what is true then. */
  forget(): void;
}

/**
 * Makes a page of what is measured. Writing it takes the thread that decides for milliseconds, and everybody
 * may ask.
 *
 * @param render Writes it.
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
      if (page === null || now - page.atMs >= FRESH_MS) {
        page = { text: Promise.resolve(render()), atMs: now, answers: 0 };
      }
      page.answers += 1;
      if (page.answers <= MAX_ANSWERS) return page.text;
      throw new Problem(
        "busy",
        `More than ${MAX_ANSWERS} requests for /metrics arrived within a second`,
        { headers: { "retry-after": "1" } },
      );
    },
    forget: () => void (page = null),
  };
}
