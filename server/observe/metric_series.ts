import { invariant } from "../../base/mod.ts";
import { formatSampleValue, type LabelPairs } from "./prometheus_text.ts";

/** A value that only grows. */
export interface Counter {
  /**
   * Increments the counter.
   *
   * @param amount The increment, 0 or more; 1 by default.
   */
  add(amount?: number): void;
}

/** A value that goes up and down. */
export interface Gauge {
  /**
   * Sets the gauge.
   *
   * @param value The new value.
   */
  set(value: number): void;
  /**
   * Adds to the gauge.
   *
   * @param amount The amount; negative to subtract.
   */
  add(amount: number): void;
}

/** Counts values in buckets. */
export interface Histogram {
  /**
   * Counts one value. Allocates nothing.
   *
   * @param value A number.
   */
  observe(value: number): void;
}

/** Passes an observed value to an additional consumer. */
export type ObserveValue = (value: number) => void;

/** One sample: a line of the Prometheus text. */
export interface SeriesSample {
  readonly name: string;
  readonly pairs: LabelPairs;
  readonly value: number;
}

/** One time series of a metric. */
export interface MetricSeries {
  /** Resets a counter or histogram to 0. A gauge keeps its value. */
  reset(): void;
  /** Returns the current samples. */
  samples(name: string, pairs: LabelPairs): SeriesSample[];
}

/**
 * Makes a counter.
 *
 * @returns A counter at 0.
 */
export function createCounterSeries(): Counter & MetricSeries {
  let value = 0;
  return {
    add: (amount = 1) => {
      invariant(amount >= 0, "A counter never goes down");
      value += amount;
    },
    reset: () => {
      value = 0;
    },
    samples: (name, pairs) => [{ name, pairs, value }],
  };
}

/**
 * Makes a gauge.
 *
 * @returns A gauge at 0.
 */
export function createGaugeSeries(): Gauge & MetricSeries {
  let value = 0;
  return {
    set: (next) => {
      value = next;
    },
    add: (amount) => {
      value += amount;
    },
    reset: () => {},
    samples: (name, pairs) => [{ name, pairs, value }],
  };
}

/**
 * Makes a histogram.
 *
 * @param bounds The buckets' upper bounds, ascending, without infinity.
 * @param onValue Called with every value; null for none.
 * @returns An empty histogram.
 */
export function createHistogramSeries(
  bounds: readonly number[],
  onValue: ObserveValue | null = null,
): Histogram & MetricSeries {
  const uppers = Float64Array.from(bounds);
  // The last bucket is infinity. The sum is in a typed array too: in a variable, every observation would box it
  // again.
  const counts = new Float64Array(uppers.length + 1);
  const sums = new Float64Array(1);
  return {
    observe: (value) => {
      invariant(!Number.isNaN(value), "A histogram counts numbers");
      let bucket = 0;
      while (bucket < uppers.length && value > (uppers[bucket] ?? 0)) bucket++;
      counts[bucket] = (counts[bucket] ?? 0) + 1;
      sums[0] = (sums[0] ?? 0) + value;
      onValue?.(value);
    },
    reset: () => {
      counts.fill(0);
      sums[0] = 0;
    },
    samples: (name, pairs) => {
      let seen = 0;
      const buckets = Array.from(counts, (count, i): SeriesSample => ({
        name: `${name}_bucket`,
        pairs: [...pairs, ["le", formatSampleValue(uppers[i] ?? Infinity)]],
        value: seen += count,
      }));
      return [...buckets, { name: `${name}_sum`, pairs, value: sums[0] ?? 0 }, {
        name: `${name}_count`,
        pairs,
        value: seen,
      }];
    },
  };
}
