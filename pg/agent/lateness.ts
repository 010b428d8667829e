/** How long a late report is remembered. */
const REMEMBERED_MS = 10_000;

/** How late an agent has been with its reports. */
export interface Lateness {
  readonly reportedAtMs: number;
  readonly worstMs: number;
  readonly worstAtMs: number;
}

/** The value before the first report. */
export const PUNCTUAL: Lateness = {
  reportedAtMs: Infinity,
  worstMs: 0,
  worstAtMs: -Infinity,
};

/**
 * Updates the worst recent delay of the agent's reports. On a machine short of CPU observations take long, and peers
 * that know the delay do not consider the agent dead.
 *
 * @param before The value at the previous report.
 * @param report The current time, the report interval, and the delay that counts as a stall instead of lateness.
 */
export function latenessAt(
  before: Lateness,
  { nowMs, dueAfterMs, stopMs }: {
    readonly nowMs: number;
    readonly dueAfterMs: number;
    readonly stopMs: number;
  },
): Lateness {
  const lateMs = Math.max(0, nowMs - before.reportedAtMs - dueAfterMs);
  const isForgotten = nowMs - before.worstAtMs >= REMEMBERED_MS;
  const isNews = lateMs < stopMs && (isForgotten || lateMs > before.worstMs);
  return {
    reportedAtMs: nowMs,
    worstMs: isNews ? lateMs : isForgotten ? 0 : before.worstMs,
    worstAtMs: isNews ? nowMs : before.worstAtMs,
  };
}
