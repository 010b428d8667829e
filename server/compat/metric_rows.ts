/**
 * A table notation for the metrics that pgraft exports under Patroni's and ramd's names.
 *
 * @module
 */
import type { CollectedMetric, MetricSample } from "../platform/observe/metrics.ts";

/** One metric. The name has no prefix. If `read` returns null or undefined, the metric is omitted. */
export interface MetricRow<S> {
  readonly name: string;
  readonly help: string;
  readonly read: (source: S) => number | boolean | null | undefined | readonly MetricSample[];
}

/** Expands rows into metric definitions. Booleans are exported as 0 and 1. */
export function metricsOfRows<S>(
  prefix: string,
  type: CollectedMetric<S>["type"],
  rows: readonly MetricRow<S>[],
): CollectedMetric<S>[] {
  return rows.map(({ name, help, read }) => ({
    name: `${prefix}_${name}`,
    help,
    type,
    read: (source) => {
      const value = read(source) ?? null;
      return typeof value === "boolean" ? Number(value) : value;
    },
  }));
}
