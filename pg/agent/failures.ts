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
    /** The last alarm that was logged. */
    alarm: string;
  };
}

/** Creates `agent.failures`. */
export function createFailuresPart(): WithFailures["failures"] {
  return { count: 0, message: "", failedStarts: 0, alarm: "" };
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

/** Resets the counts after a successful job, which has changed the data. The last error stays, so it is not logged again. */
export function resetFailureCount({ failures }: WithFailures): void {
  failures.count = 0;
  failures.failedStarts = 0;
}

/** Counts a failed start of PostgreSQL, or resets that count. */
export function recordStart(
  { failures }: WithFailures,
  outcome: "ok" | "failed",
): void {
  failures.failedStarts = outcome === "ok" ? 0 : failures.failedStarts + 1;
}

/** Logs an error that lasts until an operator acts, unless it was the last such one. */
export function logOnce(
  { failures, options }: WithFailures,
  alarm: string,
): void {
  if (alarm !== failures.alarm) options.log("error", alarm);
  failures.alarm = alarm;
}
