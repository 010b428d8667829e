import type { CollectedMetric, MetricSample } from "../observe/mod.ts";

/** A metric in short: its name without the prefix, its help and its value. Null and undefined omit it. */
export type MetricRow<S> = readonly [
  name: string,
  help: string,
  read: (
    source: S,
  ) => number | boolean | null | undefined | readonly MetricSample[],
];

/** Makes metrics of one type from rows. */
export function metricsOfRows<S>(
  prefix: string,
  type: CollectedMetric<S>["type"],
  rows: readonly MetricRow<S>[],
): CollectedMetric<S>[] {
  return rows.map(([name, help, read]) => ({
    name: `${prefix}_${name}`,
    help,
    type,
    read: (source) => {
      const value = read(source) ?? null;
      return typeof value === "boolean" ? Number(value) : value;
    },
  }));
}
