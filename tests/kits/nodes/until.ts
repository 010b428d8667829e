import { messageOf } from "../../../base/mod.ts";

/** The default timeout. It is generous so that tests also pass on a busy machine. */
export const UNTIL_TIMEOUT_MS = 60_000;

const FIRST_PAUSE_MS = 5;
const LONGEST_PAUSE_MS = 150;

export interface UntilOptions {
  /** The condition for the timeout message, such as "node 2 is ready". */
  readonly what: string;
  /**
   * The maximum time to wait.
   *
   * @default {UNTIL_TIMEOUT_MS}
   */
  readonly timeoutMs?: number;
  /**
   * The longest pause between polls. Raise it if a poll is costly.
   *
   * @default {150}
   */
  readonly longestPauseMs?: number;
  /** Called before each poll. Returns an error to throw if the condition can no longer become true. */
  readonly abortIf?: () => Error | null;
}

/**
 * Waits for a condition.
 *
 * @param look Returns the awaited value, or null to keep waiting. An exception counts as null.
 * @param options The description and the timeout.
 * @returns The first non-null result of `look`.
 * @throws {Error} On timeout, with the last error of `look`, or when `abortIf` returns an error.
 */
export async function until<T>(look: () => T | null | Promise<T | null>, options: UntilOptions): Promise<T> {
  const { what, timeoutMs = UNTIL_TIMEOUT_MS, abortIf = () => null } = options;
  const { longestPauseMs = LONGEST_PAUSE_MS } = options;
  const deadlineMs = performance.now() + timeoutMs;
  let last: unknown = null;
  for (let pauseMs = FIRST_PAUSE_MS;; pauseMs *= 2) {
    const stop = abortIf();
    if (stop !== null) throw stop;
    try {
      const found = await look();
      if (found !== null) return found;
      last = null;
    } catch (error) {
      last = error;
    }
    if (performance.now() >= deadlineMs) {
      const why = last === null ? "" : `; last: ${messageOf(last)}`;
      throw new Error(`Did not happen within ${timeoutMs} ms: ${what}${why}`, { cause: last });
    }
    await new Promise((resolve) => setTimeout(resolve, Math.min(pauseMs, longestPauseMs)));
  }
}
