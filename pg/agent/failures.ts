import type { AgentContext } from "./agent_context.ts";

/** Consecutive failures. */
export interface WithFailures extends AgentContext {
  readonly failures: {
    /** The number of failed steps and jobs. */
    count: number;
    /** The last error. */
    message: string;
    /** The number of failed starts. A port in use does not count. */
    failedStarts: number;
  };
}

/** Creates `agent.failures`. */
export function createFailuresPart(): WithFailures["failures"] {
  return { count: 0, message: "", failedStarts: 0 };
}

/** Counts a failure. A repeated error is logged once. */
export function recordFailure(
  { failures, options }: WithFailures,
  message: string,
  logLine = message,
): void {
  if (message !== failures.message) options.log("warning", logLine);
  failures.count += 1;
  failures.message = message;
}

/** Forgets the failures after a successful step. */
export function clearFailures({ failures }: WithFailures): void {
  if (failures.count > 0) failures.message = "";
  failures.count = 0;
}

/** Resets the count after a successful job. The last error stays, so it is not logged again. */
export function resetFailureCount({ failures }: WithFailures): void {
  failures.count = 0;
}

/** Counts a failed start of PostgreSQL, or resets that count. */
export function recordStart(
  { failures }: WithFailures,
  outcome: "ok" | "failed",
): void {
  failures.failedStarts = outcome === "ok" ? 0 : failures.failedStarts + 1;
}
