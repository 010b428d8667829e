/**
 * How far the routers have come towards a planned stop, such as a switchover. The stop waits for them to hold their
 * sessions, so the progress is merged from loops to routers to nodes.
 *
 * @module
 */
import type { RouterReport } from "../../../pg/policy/mod.ts";
import type { RoutedStop } from "./route_table.ts";

/** The stages of a planned stop, in order. loop/planned_stop.ts describes them. */
const STAGES = ["waiting", "quiet", "holding", "held"] as const;
/** The time allowed to inspect one session, and all. It is generous, because all routers share the servers. */
const INSPECTION = { eachMs: 250, maxMs: 200_000 };

/** A loop's progress towards a planned stop. */
export type StopProgress = Omit<RouterReport, "patienceMs">;

/** How long a planned stop may wait beyond `quiet_timeout` until so many idle sessions are inspected. */
export function inspectionBudgetMs(sessions: number): number {
  return Math.min(sessions * INSPECTION.eachMs, INSPECTION.maxMs);
}

/** Merges the progress of loops or routers towards a stop: that of the slowest, but `holding` once any holds. */
export function mergeProgress(parts: readonly StopProgress[]): StopProgress {
  const stop = parts[0]?.stop ?? null;
  const stages = parts.map((part) => part.stop === stop ? part.stage : "waiting");
  const slowest = STAGES.find((stage) => stages.includes(stage)) ?? "waiting";
  const isHolding = stages.includes("holding") || stages.includes("held");
  return { stop, stage: isHolding && slowest !== "held" ? "holding" : slowest };
}

/** Whether a prepared stop waits for this router. A quiet one may itself be waiting, for the target or another router. */
export function isDelayingStop({ stop, stage }: StopProgress, { id, mayHold }: RoutedStop): boolean {
  if (stop !== id) return true;
  return stage === "quiet" ? mayHold : stage !== "held";
}
