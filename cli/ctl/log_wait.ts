import { LOG_WAIT_RESPONSE } from "../../server/schemas/mod.ts";
import type { CtlClient } from "./client.ts";
import { ApiFailure } from "./problem.ts";

/** The length of one long poll. It is short, so that a dead node is noticed. */
const WAIT_ROUND_MS = 1000;

function isTimeout(error: unknown): boolean {
  return error instanceof ApiFailure &&
    error.problem.code === "outcome_unknown";
}

/**
 * Waits for a log entry with one long poll.
 *
 * @param client The client.
 * @param index The entry.
 * @param longestMs The maximum wait.
 * @returns The response, or null if the entry was not applied in time.
 */
export async function awaitEntry(
  client: CtlClient,
  index: number,
  longestMs: number,
): Promise<{ readonly body: unknown } | null> {
  const roundMs = Math.min(WAIT_ROUND_MS, longestMs, client.nodeTimeoutMs / 2);
  const timeoutMs = Math.max(1, Math.floor(roundMs));
  const path = `/v1/log/wait?index=${index}&timeout_ms=${timeoutMs}`;
  try {
    // Disable retries: status 504 is an expected result here.
    return {
      body: await client.call(LOG_WAIT_RESPONSE, {
        method: "GET",
        path,
        isIdempotent: false,
      }),
    };
  } catch (error) {
    if (isTimeout(error)) return null;
    throw error;
  }
}
