import type { ChartSampleJson } from "../schemas/mod.ts";
import { bytesBehind, type Situation } from "./situation.ts";

/** The time between two samples. */
export const CHART_INTERVAL_MS = 5000;
const KEPT_MS = 3_600_000;
const MAX_SAMPLES = KEPT_MS / CHART_INTERVAL_MS;

type Measured = Pick<Situation, "nowMs" | "cluster" | "vitals">;

/** A commit is flushed on the primary, and then waits for the fastest standbys of the sync rule. */
function commitMsOf({ cluster, vitals }: Measured): number | null {
  const { commits, load } = vitals.get(cluster.primary?.id ?? 0) ?? {};
  if (!commits || !load) return null;
  const { required = 0, standbys = [] } = cluster.sync ?? {};
  const waitsMs = load.standbys.filter(({ id }) => standbys.includes(id))
    .flatMap(({ flushMs }) => flushMs ?? []).toSorted((a, b) => a - b);
  const waitMs = required === 0 ? 0 : waitsMs[required - 1];
  return waitMs === undefined
    ? null
    : Math.round(100 * (commits.localCommitMs + waitMs)) / 100;
}

/** Condenses the members' measurements to one sample. */
export function chartSampleOf(measured: Measured): ChartSampleJson {
  const { nowMs, cluster, vitals } = measured;
  const commits = vitals.get(cluster.primary?.id ?? 0)?.commits;
  const lags = cluster.members.flatMap((one) => bytesBehind(one) ?? []);
  const counts = [...vitals.values()].flatMap(({ load }) =>
    load?.sessions ?? []
  );
  return {
    at_ms: nowMs,
    writes: commits ? Math.round(commits.writesPerSecond) : null,
    commit_ms: commitMsOf(measured),
    lag_bytes: lags.length === 0 ? null : Math.max(...lags),
    sessions: counts.length === 0 ? null : counts.reduce((a, b) => a + b),
  };
}

/** Appends later samples, and keeps the hour before the last one. Earlier samples that overlap them are dropped. */
export function appendSamples(
  earlier: readonly ChartSampleJson[],
  later: readonly ChartSampleJson[],
): ChartSampleJson[] {
  const firstMs = later[0]?.at_ms ?? Infinity;
  const all = [...earlier.filter(({ at_ms }) => at_ms < firstMs), ...later];
  const oldestMs = (all.at(-1)?.at_ms ?? 0) - KEPT_MS;
  return all.filter(({ at_ms }) => at_ms > oldestMs).slice(-MAX_SAMPLES);
}
