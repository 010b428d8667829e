import type { MetricObserver, MetricSamples } from "./metric_registry.ts";
import type { Meter, ObservableInstrument } from "./otel.ts";

/** The unit for each metric name suffix. */
const UNITS: readonly (readonly [ending: RegExp, unit: string])[] = [
  [/_seconds(_total)?$/, "s"],
  [/_bytes(_total)?$/, "By"],
];

function unitOf(name: string): { readonly unit?: string } {
  const unit = UNITS.find(([ending]) => ending.test(name))?.[1];
  return unit === undefined ? {} : { unit };
}

/**
 * Forwards every histogram value to OpenTelemetry, which cannot collect finished buckets.
 *
 * @param meter The OpenTelemetry meter.
 */
export function createOtelObserver(meter: Meter): MetricObserver {
  return {
    histogram: ({ name, help, bounds }) => {
      const histogram = meter.createHistogram(name, {
        description: help,
        ...unitOf(name),
        advice: { explicitBucketBoundaries: [...bounds] },
      });
      return (value, labels) => histogram.record(value, labels);
    },
  };
}

/**
 * Registers all counters and gauges for collection by the exporter.
 *
 * @param meter The OpenTelemetry meter.
 * @param read Reads all counters and gauges, including those without a value.
 */
export function exportMetrics(
  meter: Meter,
  read: () => readonly MetricSamples[],
): void {
  const instruments = new Map<string, ObservableInstrument>(
    read().map(({ name, help, type }) => {
      const options = { description: help, ...unitOf(name) };
      return [
        name,
        type === "counter"
          ? meter.createObservableCounter(name, options)
          : meter.createObservableGauge(name, options),
      ];
    }),
  );
  meter.addBatchObservableCallback((result) => {
    for (const { name, readings } of read()) {
      const instrument = instruments.get(name);
      if (!instrument) continue;
      for (const { labels = {}, value } of readings) {
        if (Number.isFinite(value)) result.observe(instrument, value, labels);
      }
    }
  }, [...instruments.values()]);
}
