import { invariant } from "../../../base/mod.ts";

/** The maximum number of series per metric. Further ones are merged into a series whose labels are all `other`. */
export const MAX_SERIES = 1000;

/** The label value of the overflow series; see {@linkcode MAX_SERIES}. */
export const OTHER_LABEL = "other";
const METRIC_NAME = /^(pgraft|process)_[a-z0-9]+(_[a-z0-9]+)*$/;
const LABEL_NAME = /^[a-z][a-z0-9_]*$/;
/** The suffixes that the text format appends to a histogram's name. */
const RESERVED_SUFFIX = /_(bucket|sum|count)$/;

/** Label names that the text format itself uses. */
const RESERVED_LABELS: ReadonlySet<string> = new Set(["le", "quantile"]);
/** The content type of {@linkcode MetricRegistry.render}'s text. */
export const METRICS_CONTENT_TYPE = "text/plain; version=0.0.4; charset=utf-8";

/** Upper bounds for the event loop delay. A snapshot may block the loop for at most 20 ms. */
export const DELAY_BUCKETS_SECONDS: readonly number[] = [
  0.001,
  0.002,
  0.005,
  0.01,
  0.02,
  0.05,
  0.1,
  0.2,
  0.5,
  1,
  2,
  5,
];

/** Upper bounds for requests and commits, which take from a fraction of a millisecond to a timeout. */
export const LATENCY_BUCKETS_SECONDS: readonly number[] = [
  0.0005,
  ...DELAY_BUCKETS_SECONDS,
  10,
];

/** The name and help text of a metric. */
interface MetricDefinition {
  /** Its name, in base units. */
  readonly name: string;
  /** The help text, without a final period. */
  readonly help: string;
}

/** A metric with one series for each combination of label values. */
interface LabelledDefinition<L extends string> extends MetricDefinition {
  /** The labels' names, in the order in which they are written. */
  readonly labels: readonly L[];
}

/** The buckets of a histogram. */
interface HistogramBuckets {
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
 * import { createMetricRegistry } from "./metrics.ts";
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
interface Gauge {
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
interface Histogram {
  /**
   * Counts one value. Allocates nothing.
   *
   * @param value A number.
   */
  observe(value: number): void;
}

/** Passes an observed value to an additional consumer. */
type ObserveValue = (value: number) => void;

/** One sample: a line of the Prometheus text. */
export interface SeriesSample {
  readonly name: string;
  readonly pairs: LabelPairs;
  readonly value: number;
}

/** One time series of a metric. */
interface MetricSeries {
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
function createCounterSeries(): Counter & MetricSeries {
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
function createGaugeSeries(): Gauge & MetricSeries {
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
function createHistogramSeries(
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

/** Base units only: a dashboard must never have to guess a factor. */
const NOT_A_BASE_UNIT =
  /_(ms|us|ns|msec|milliseconds|microseconds|nanoseconds|minutes|hours|days|kb|mb|gb|kilobytes|megabytes|percent)(_|$)/;

/** The type of a metric. */
export type MetricType = "counter" | "gauge" | "histogram";

/**
 * Checks a metric's name against the conventions.
 *
 * @param type The metric's type.
 * @param name Its name.
 * @returns The first violation, or null.
 */
export function validateMetricName(
  type: MetricType,
  name: string,
): string | null {
  if (!METRIC_NAME.test(name)) {
    return `${name} is not in lower case after pgraft_ or process_`;
  }
  if (NOT_A_BASE_UNIT.test(name)) {
    return `${name} is not in base units (seconds, bytes, ratio)`;
  }
  if (RESERVED_SUFFIX.test(name)) {
    return `${name} ends like a part of a histogram`;
  }
  if ((type === "counter") !== name.endsWith("_total")) {
    return type === "counter"
      ? `The counter ${name} does not end in _total`
      : `${name} ends in _total and is no counter`;
  }
  return type === "histogram" && !/_(seconds|bytes)$/.test(name)
    ? `The histogram ${name} does not end in its unit`
    : null;
}

/**
 * Checks a label's name against the conventions.
 *
 * @param name The name.
 * @returns The violation, or null.
 */
export function validateLabelName(name: string): string | null {
  if (!LABEL_NAME.test(name)) return `The label ${name} is not in lower case`;
  return RESERVED_LABELS.has(name) ? `The label ${name} is reserved` : null;
}

/** Label names with their values, in the order in which they are written. */
type LabelPairs = readonly (readonly [name: string, value: string])[];

/**
 * Writes a sample's value.
 *
 * @param value Any number.
 * @returns The number in the Prometheus text format.
 */
function formatSampleValue(value: number): string {
  if (value === Infinity) return "+Inf";
  if (value === -Infinity) return "-Inf";
  return String(value);
}

function escapeHelp(text: string): string {
  return text.replaceAll("\\", "\\\\").replaceAll("\n", "\\n");
}

function escapeLabelValue(text: string): string {
  return text.toWellFormed().replaceAll("\\", "\\\\").replaceAll("\n", "\\n")
    .replaceAll('"', '\\"');
}

/**
 * Formats a metric's HELP and TYPE lines.
 *
 * @param name The metric's name.
 * @param type The metric's type.
 * @param help The help text.
 * @returns Two lines.
 */
function formatMetricHeader(
  name: string,
  type: string,
  help: string,
): string {
  return `# HELP ${name} ${escapeHelp(help)}\n# TYPE ${name} ${type}\n`;
}

/**
 * Writes label pairs.
 *
 * @param pairs The labels.
 * @returns The pairs in braces, or nothing when there are none.
 */
function formatLabels(pairs: LabelPairs): string {
  if (pairs.length === 0) return "";
  const written = pairs.map(([name, value]) =>
    `${name}="${escapeLabelValue(value)}"`
  );
  return `{${written.join(",")}}`;
}

/**
 * Writes one sample.
 *
 * @param name The sample's name.
 * @param pairs Its labels.
 * @param value Its value.
 * @returns One line.
 */
function formatSample(
  name: string,
  pairs: LabelPairs,
  value: number,
): string {
  return `${name}${formatLabels(pairs)} ${formatSampleValue(value)}\n`;
}

/** Upper bounds for one write to disk: below a millisecond with a cache, seconds when it hangs. */
export const DISK_BUCKETS_SECONDS: readonly number[] = [
  0.00025,
  0.0005,
  0.001,
  0.002,
  0.004,
  0.008,
  0.016,
  0.032,
  0.064,
  0.128,
  0.256,
  0.512,
  1,
  2,
  8,
];

/** Describes a gauge that is read from a source. */
export function gaugeOf<S>(
  name: string,
  help: string,
  read: CollectedMetric<S>["read"],
): CollectedMetric<S> {
  return { type: "gauge", name, help, read };
}
