/**
 * The phases of a failover or switchover, whose durations the history records.
 *
 * @module
 */
import type { HistoryRecordJson } from "../../server/status/schemas.ts";

/** The phases of a change of primary, in their order. */
export const FAILOVER_PHASES = ["detect", "compare", "promote", "verify", "open"] as const;

/** Formats the duration of each phase of a change of primary. */
export function formatPhases(record: Pick<HistoryRecordJson, "phases_ms"> | null): string {
  return FAILOVER_PHASES.flatMap((phase) => {
    const ms = record?.phases_ms[phase] ?? null;
    return ms === null ? [] : [`${phase} ${Math.round(ms)} ms`];
  }).join(", ");
}
