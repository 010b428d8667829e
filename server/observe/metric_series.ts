import { invariant } from "../../base/mod.ts";
import {
  formatSample,
  formatSampleValue,
  type LabelPairs,
} from "./prometheus_text.ts";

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

/** One time series of a metric. */
export interface MetricSeries {
  /** Resets a counter or histogram to 0. A gauge keeps its value. */
  reset(): void;
  /** The current value; null for a histogram. */
  value(): number | null;
  /** Formats the samples. */
  write(name: string, pairs: LabelPairs): string;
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
    value: () => value,
    write: (name, pairs) => formatSample(name, pairs, value),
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
    value: () => value,
    write: (name, pairs) => formatSample(name, pairs, value),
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
    value: () => null,
    reset: () => {
      counts.fill(0);
      sums[0] = 0;
    },
    write: (name, pairs) => {
      let text = "";
      let seen = 0;
      for (const [i, count] of counts.entries()) {
        seen += count;
        const le = formatSampleValue(uppers[i] ?? Infinity);
        text += formatSample(`${name}_bucket`, [...pairs, ["le", le]], seen);
      }
      text += formatSample(`${name}_sum`, pairs, sums[0] ?? 0);
      return text + formatSample(`${name}_count`, pairs, seen);
    },
  };
}
