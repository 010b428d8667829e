/**
 * The figures by which "Healthy" is judged, as pure functions of a monitor's samples.
 *
 * @module
 */
import type { SymptomJson } from "../../server/status/finding_schemas.ts";
import type { NodeSample, ProbeSample } from "./monitor.ts";

/** A finding that no node has shown for this long counts again when it returns. */
const SAME_FINDING_MS = 3000;

/** The `fall` of the guide's keepalived recipe, which is quicker to give up a router than its HAProxy recipe. */
const FAILURES_TO_WITHDRAW = 3;

/** A time in which a router was stopped on purpose, or had not started yet. */
export interface Absence {
  readonly router: string;
  readonly fromMs: number;
  readonly untilMs: number;
}

/** Whether a finding says that a router's self-tests fail. */
export function isRouterAlarm({ code, severity }: Pick<SymptomJson, "code" | "severity">): boolean {
  return /^(?:router_failing$|router_intermittent$|standalone_router_)/.test(code) && severity !== "notice";
}

/** Returns each router finding once, however many nodes showed it, and for however long. */
export function findRouterAlarms(statuses: readonly NodeSample[]): SymptomJson[] {
  const lastSeenMs = new Map<string, number>();
  const alarms: SymptomJson[] = [];
  for (const { atMs, findings } of statuses) {
    for (const finding of findings.filter(isRouterAlarm)) {
      const key = `${finding.code} ${finding.member} ${finding.subject}`;
      if (atMs - (lastSeenMs.get(key) ?? -Infinity) > SAME_FINDING_MS) alarms.push(finding);
      lastSeenMs.set(key, atMs);
    }
  }
  return alarms;
}

/** Returns the failed probes of routers that should have been running. */
export function findFailedProbes(probes: readonly ProbeSample[], absences: readonly Absence[]): ProbeSample[] {
  const isExcused = ({ router, atMs }: ProbeSample): boolean =>
    absences.some((absence) => absence.router === router && atMs >= absence.fromMs && atMs <= absence.untilMs);
  return probes.filter((probe) => !probe.isReady && !isExcused(probe));
}

/**
 * Returns the probes after which a load balancer would have withdrawn a router that should have been running. A single
 * probe may fail by design, because the router cannot confirm the primary while the Raft leader changes.
 */
export function findWithdrawals(probes: readonly ProbeSample[], absences: readonly Absence[]): ProbeSample[] {
  const failed = new Set(findFailedProbes(probes, absences));
  const streaks = new Map<string, number>();
  return probes.toSorted((a, b) => a.atMs - b.atMs).filter((probe) => {
    const streak = failed.has(probe) ? (streaks.get(probe.router) ?? 0) + 1 : 0;
    streaks.set(probe.router, streak);
    return streak === FAILURES_TO_WITHDRAW;
  });
}

/** The time from `sinceMs` to the first sample after which no node said "Healthy" again; null if there is none. */
export function timeUntilNotHealthyMs(statuses: readonly NodeSample[], sinceMs: number): number | null {
  const timesMs = Array.from(Map.groupBy(statuses, ({ node }) => node).values(), (samples) => {
    const inOrder = samples.toSorted((a, b) => a.atMs - b.atMs);
    return inOrder[inOrder.findLastIndex(({ isHealthy }) => isHealthy) + 1]?.atMs ?? Infinity;
  });
  const lastMs = Math.max(...timesMs);
  return Number.isFinite(lastMs) ? Math.max(0, lastMs - sinceMs) : null;
}

export function formatSeconds(ms: number): string {
  return `${(ms / 1000).toFixed(1)} s`;
}
