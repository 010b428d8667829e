import { invariant } from "../../base/mod.ts";
import {
  type MetricType,
  validateLabelName,
  validateMetricName,
} from "./metric_names.ts";
import {
  type Counter,
  createCounterSeries,
  createGaugeSeries,
  createHistogramSeries,
  type Gauge,
  type Histogram,
  type MetricSeries,
  type ObserveValue,
  type SeriesSample,
} from "./metric_series.ts";
import {
  formatMetricHeader,
  formatSample,
  type LabelPairs,
} from "./prometheus_text.ts";

/** The maximum number of series per metric. Further ones are merged into a series whose labels are all `other`. */
export const MAX_SERIES = 1000;

/** The label value of the overflow series; see {@linkcode MAX_SERIES}. */
export const OTHER_LABEL = "other";

/** The name and help text of a metric. */
export interface MetricDefinition {
  /** Its name, in base units. */
  readonly name: string;
  /** The help text, without a final period. */
  readonly help: string;
}

/** A metric with one series for each combination of label values. */
export interface LabelledDefinition<L extends string> extends MetricDefinition {
  /** The labels' names, in the order in which they are written. */
  readonly labels: readonly L[];
}

/** The buckets of a histogram. */
export interface HistogramBuckets {
  /** The upper bounds, ascending. The +Inf bucket is added automatically. */
  readonly bounds: readonly number[];
}

/** The series of a metric with labels. */
export interface MetricFamily<L extends string, T> {
  /**
   * Finds or creates the series for these label values. Cache the result on hot paths.
   *
   * @param labels A value for each label.
   * @returns The series.
   */
  with(labels: Readonly<Record<L, string>>): T;
}

/** One value, collected at scrape time. */
export interface MetricSample {
  /**
   * The series' labels.
   *
   * @default {{}}
   */
  readonly labels?: Readonly<Record<string, string>>;
  readonly value: number;
}

/** A metric whose values are collected from a source at scrape time. */
export interface CollectedMetric<S> extends MetricDefinition {
  /** A counter's value must never go down while the process lives. */
  readonly type: "counter" | "gauge";
  /**
   * Collects the metric.
   *
   * @param source The object to read from.
   * @returns One value, or one per series; null omits the metric.
   */
  readonly read: (source: S) => number | null | readonly MetricSample[];
}

/** All values of a metric. */
export interface MetricSamples extends MetricDefinition {
  readonly type: "counter" | "gauge";
  readonly readings: readonly MetricSample[];
}

/** An additional consumer of histogram values. */
export interface MetricObserver {
  /** Returns the callback for every value of a histogram. */
  histogram(
    definition: MetricDefinition & HistogramBuckets,
  ): (value: number, labels: Readonly<Record<string, string>>) => void;
}

/** All metrics of a process. */
export interface MetricRegistry {
  /** Defines a counter without labels. */
  counter(definition: MetricDefinition): Counter;
  /** Defines a counter with labels. */
  counters<L extends string>(
    definition: LabelledDefinition<L>,
  ): MetricFamily<L, Counter>;
  /** Defines a gauge without labels. */
  gauge(definition: MetricDefinition): Gauge;
  /** Defines a gauge with labels. */
  gauges<L extends string>(
    definition: LabelledDefinition<L>,
  ): MetricFamily<L, Gauge>;
  /** Defines a histogram without labels. */
  histogram(definition: MetricDefinition & HistogramBuckets): Histogram;
  /** Defines a histogram with labels. */
  histograms<L extends string>(
    definition: LabelledDefinition<L> & HistogramBuckets,
  ): MetricFamily<L, Histogram>;
  /**
   * Defines metrics that share one source, which is called once per scrape.
   *
   * @param source Returns the object to read from; null omits all these metrics.
   * @param metrics The metrics.
   */
  read<S>(source: () => S | null, metrics: readonly CollectedMetric<S>[]): void;
  /** Renders all metrics that have a value. */
  render(): string;
  /** Returns the samples that `render` writes. */
  samples(): SeriesSample[];
  /** Reads all counters and gauges, also those without a value. */
  readings(): MetricSamples[];
  /** Resets counters and histograms to 0. Gauges and collected metrics are unaffected. */
  reset(): void;
}

/** A metric with its current samples. */
interface Scraped extends MetricDefinition {
  readonly type: MetricType;
  readonly samples: readonly SeriesSample[];
}

/** Creates the series for a set of labels. */
type SeriesFactory<T> = (labels: Readonly<Record<string, string>>) => T;

interface FamilyParts<L extends string, T> {
  readonly family: MetricFamily<L, T>;
  readonly readAll: () => SeriesSample[];
  readonly resetAll: () => void;
}

function createFamily<L extends string, T extends MetricSeries>(
  { name, labels }: LabelledDefinition<L>,
  create: SeriesFactory<T>,
): FamilyParts<L, T> {
  const series = new Map<string, { pairs: LabelPairs; cell: T }>();

  function find(pairs: LabelPairs): T {
    const key = JSON.stringify(pairs);
    const found = series.get(key);
    if (found !== undefined) return found.cell;
    const isOther = pairs.every(([, value]) => value === OTHER_LABEL);
    if (series.size >= MAX_SERIES && !isOther) {
      return find(labels.map((label) => [label, OTHER_LABEL]));
    }
    const cell = create(Object.fromEntries(pairs));
    series.set(key, { pairs, cell });
    return cell;
  }

  return {
    family: {
      with: (values) => find(labels.map((label) => [label, values[label]])),
    },
    readAll: () =>
      [...series.values()].flatMap(({ pairs, cell }) =>
        cell.samples(name, pairs)
      ),
    resetAll: () => {
      for (const { cell } of series.values()) cell.reset();
    },
  };
}

function scrapeCollected<S>(
  metric: CollectedMetric<S>,
  source: S | null,
): Scraped {
  const { name, help, type } = metric;
  const read = source === null ? null : metric.read(source);
  const readings = typeof read === "number" ? [{ value: read }] : read ?? [];
  const samples = readings.map(({ labels = {}, value }: MetricSample) => ({
    name,
    pairs: Object.entries(labels),
    value,
  }));
  return { name, help, type, samples };
}

/**
 * Renders metrics that have another tool's names, to which the registry's conventions do not apply.
 *
 * @param source The object to read from.
 * @param metrics The metrics.
 * @param labels The labels that every series gets.
 */
export function renderForeignMetrics<S>(
  source: S,
  metrics: readonly CollectedMetric<S>[],
  labels: LabelPairs = [],
): string {
  return metrics.map((metric) => {
    const scraped = scrapeCollected(metric, source);
    const samples = scraped.samples.map((one) => ({
      ...one,
      pairs: [...labels, ...one.pairs],
    }));
    return renderMetric({ ...scraped, samples });
  }).join("");
}

function renderMetric({ name, type, help, samples }: Scraped): string {
  if (samples.length === 0) return "";
  const lines = samples.map((one) =>
    formatSample(one.name, one.pairs, one.value)
  );
  return formatMetricHeader(name, type, help) + lines.join("");
}

function readingsOf({ name, help, type, samples }: Scraped): MetricSamples[] {
  if (type === "histogram") return [];
  const readings = samples.map(({ pairs, value }) =>
    pairs.length === 0
      ? { value }
      : { labels: Object.fromEntries(pairs), value }
  );
  return [{ name, help, type, readings }];
}

function checkBounds(name: string, bounds: readonly number[]): void {
  const ascending = bounds.every((bound, i) =>
    Number.isFinite(bound) && (i === 0 || bound > (bounds[i - 1] ?? 0))
  );
  invariant(ascending, `The bounds of ${name} are finite and ascend`);
}

/** The registered metrics. */
interface RegistryState {
  readonly names: Set<string>;
  readonly readers: (() => Scraped[])[];
  readonly resets: (() => void)[];
}

function registerName(
  state: RegistryState,
  type: MetricType,
  { name, help }: MetricDefinition,
): void {
  const fault = validateMetricName(type, name);
  invariant(fault === null, fault ?? name);
  invariant(!state.names.has(name), `${name} is defined twice`);
  invariant(help !== "", `${name} says what it is`);
  state.names.add(name);
}

function registerSingle<T extends MetricSeries>(
  state: RegistryState,
  type: MetricType,
  definition: MetricDefinition,
  cell: T,
): T {
  registerName(state, type, definition);
  const { name, help } = definition;
  state.resets.push(cell.reset);
  state.readers.push(
    () => [{ name, help, type, samples: cell.samples(name, []) }],
  );
  return cell;
}

function registerFamily<L extends string, T extends MetricSeries>(
  state: RegistryState,
  type: MetricType,
  definition: LabelledDefinition<L>,
  create: SeriesFactory<T>,
): MetricFamily<L, T> {
  registerName(state, type, definition);
  const { name, help, labels } = definition;
  for (const label of labels) {
    const fault = validateLabelName(label);
    invariant(fault === null, `${name}: ${fault}`);
  }
  const { family, readAll, resetAll } = createFamily(definition, create);
  state.resets.push(resetAll);
  state.readers.push(() => [{ name, help, type, samples: readAll() }]);
  return family;
}

function registerCollected<S>(
  state: RegistryState,
  source: () => S | null,
  metrics: readonly CollectedMetric<S>[],
): void {
  for (const metric of metrics) registerName(state, metric.type, metric);
  state.readers.push(() => {
    const value = source();
    return metrics.map((metric) => scrapeCollected(metric, value));
  });
}

/**
 * Creates an empty registry. A duplicate or unconventional name is a programming error and throws.
 *
 * @param observer An additional consumer of histogram values; null for none.
 * @returns The registry.
 *
 * @example Usage
 * ```ts
 * import { createMetricRegistry } from "./metric_registry.ts";
 *
 * const registry = createMetricRegistry();
 * const elections = registry.counter({
 *   name: "pgraft_elections_total",
 *   help: "Elections that this node has seen",
 * });
 * elections.add();
 * if (!registry.render().endsWith("pgraft_elections_total 1\n")) throw new Error("One was counted");
 * ```
 */
export function createMetricRegistry(
  observer: MetricObserver | null = null,
): MetricRegistry {
  const state: RegistryState = { names: new Set(), readers: [], resets: [] };
  const scrape = (): Scraped[] => state.readers.flatMap((read) => read());
  return {
    counter: (definition) =>
      registerSingle(state, "counter", definition, createCounterSeries()),
    counters: (definition) =>
      registerFamily(state, "counter", definition, createCounterSeries),
    gauge: (definition) =>
      registerSingle(state, "gauge", definition, createGaugeSeries()),
    gauges: (definition) =>
      registerFamily(state, "gauge", definition, createGaugeSeries),
    histogram: (definition) => {
      const { name, bounds } = definition;
      checkBounds(name, bounds);
      const record = observer?.histogram(definition);
      const onValue: ObserveValue | null = record
        ? (value) => record(value, {})
        : null;
      const cell = createHistogramSeries(bounds, onValue);
      return registerSingle(state, "histogram", definition, cell);
    },
    histograms: (definition) => {
      const { name, bounds } = definition;
      checkBounds(name, bounds);
      const record = observer?.histogram(definition);
      return registerFamily(
        state,
        "histogram",
        definition,
        (labels) =>
          createHistogramSeries(
            bounds,
            record ? (value) => record(value, labels) : null,
          ),
      );
    },
    read: (source, metrics) => registerCollected(state, source, metrics),
    render: () => scrape().map(renderMetric).join(""),
    samples: () => scrape().flatMap(({ samples }) => samples),
    readings: () => scrape().flatMap(readingsOf),
    reset: () => {
      for (const reset of state.resets) reset();
    },
  };
}
