/**
 * A small Prometheus client. Code either updates a counter, gauge or histogram as things happen, or registers a
 * {@linkcode CollectedMetric} that is read at scrape time. The registry enforces the naming conventions, and bounds the
 * number of series.
 *
 * @module
 */
import { invariant } from "../../../base/mod.ts";
import { validateLabelName, validateMetricName } from "./metric_names.ts";
import {
  formatValue,
  type LabelPairs,
  type MetricType,
  renderMetric,
  type ScrapedMetric,
  type SeriesSample,
} from "./metrics_text.ts";

/** The maximum number of series per metric. Further ones are merged into a series whose labels are all `other`. */
export const MAX_SERIES = 1000;

/** The label value of the overflow series; see {@linkcode MAX_SERIES}. */
export const OTHER_LABEL = "other";

/** The content type of {@linkcode MetricRegistry.render}'s text. */
export const METRICS_CONTENT_TYPE = "text/plain; version=0.0.4; charset=utf-8";

/** Upper bounds for the event loop delay. A snapshot may block the loop for at most 20 ms. */
export const DELAY_BUCKETS_SECONDS: readonly number[] = [0.001, 0.002, 0.005, 0.01, 0.02, 0.05, 0.1, 0.2, 0.5, 1, 2, 5];

/** Upper bounds for requests and commits, which take from a fraction of a millisecond to a timeout. */
export const LATENCY_BUCKETS_SECONDS: readonly number[] = [0.0005, ...DELAY_BUCKETS_SECONDS, 10];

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

type Labels = Readonly<Record<string, string>>;

interface Definition {
  /** In base units. */
  readonly name: string;
  /** Without a final period. */
  readonly help: string;
}

interface HistogramDefinition extends Definition {
  /** The upper bounds, ascending. The +Inf bucket is added automatically. */
  readonly bounds: readonly number[];
}

/** A metric with one series for each combination of label values. */
type Labelled<D, L> = D & { readonly labels: readonly L[] };

export interface MetricFamily<L extends string, T> {
  /** Finds or creates the series for these label values. Cache the result on hot paths. */
  with(labels: Readonly<Record<L, string>>): T;
}

/** One value, collected at scrape time. */
export interface MetricSample {
  readonly labels?: Labels;
  readonly value: number;
}

/** A metric whose values are collected from a source at scrape time. */
export interface CollectedMetric<S> extends Definition {
  /** A counter's value must never go down while the process lives. */
  readonly type: "counter" | "gauge";
  /** Returns one value, or one per series; null omits the metric. */
  readonly read: (source: S) => number | null | readonly MetricSample[];
}

/** A value that only grows. */
export class Counter {
  value = 0;

  add(amount = 1): void {
    invariant(amount >= 0, "A counter never goes down");
    this.value += amount;
  }
}

/** A value that goes up and down. */
export class Gauge {
  value = 0;

  set(value: number): void {
    this.value = value;
  }

  add(amount: number): void {
    this.value += amount;
  }
}

/** Counts values in buckets. */
export class Histogram {
  readonly #counts: Float64Array;
  #sum = 0;

  constructor(private readonly bounds: readonly number[]) {
    // The last bucket is infinity.
    this.#counts = new Float64Array(bounds.length + 1);
  }

  observe(value: number): void {
    invariant(!Number.isNaN(value), "A histogram counts numbers");
    let bucket = 0;
    while (value > this.#upperBound(bucket)) bucket++;
    this.#counts[bucket] = (this.#counts[bucket] ?? 0) + 1;
    this.#sum += value;
  }

  reset(): void {
    this.#counts.fill(0);
    this.#sum = 0;
  }

  /** Returns the cumulative buckets, the sum and the count, as the text format requires. */
  samples(name: string, pairs: LabelPairs): SeriesSample[] {
    const samples: SeriesSample[] = [];
    let total = 0;
    for (const [bucket, count] of this.#counts.entries()) {
      total += count;
      const upperBound = formatValue(this.#upperBound(bucket));
      samples.push({ name: `${name}_bucket`, pairs: [...pairs, ["le", upperBound]], value: total });
    }
    samples.push({ name: `${name}_sum`, pairs, value: this.#sum }, { name: `${name}_count`, pairs, value: total });
    return samples;
  }

  /** The inclusive upper bound of a bucket. The last bucket is unbounded, and has no entry in `bounds`. */
  #upperBound(bucket: number): number {
    return this.bounds[bucket] ?? Infinity;
  }
}

type Series = Counter | Gauge | Histogram;

/** The series of one metric, which are created on first use. */
class SeriesFamily<L extends string, T extends Series> {
  readonly #byLabels = new Map<string, { pairs: LabelPairs; series: T }>();

  constructor(private readonly labels: readonly L[], private readonly create: () => T) {}

  with(values: Readonly<Record<L, string>>): T {
    return this.#findOrCreate(this.labels.map((label) => [label, values[label]]));
  }

  samples(name: string): SeriesSample[] {
    return [...this.#byLabels.values()].flatMap(({ pairs, series }) =>
      series instanceof Histogram ? series.samples(name, pairs) : [{ name, pairs, value: series.value }]
    );
  }

  #findOrCreate(pairs: LabelPairs): T {
    const key = JSON.stringify(pairs);
    const existing = this.#byLabels.get(key);
    if (existing) return existing.series;

    // The overflow series is exempt from the limit, which also ends the recursion.
    const isOverflowSeries = pairs.every(([, value]) => value === OTHER_LABEL);
    if (this.#byLabels.size >= MAX_SERIES && !isOverflowSeries) {
      return this.#findOrCreate(this.labels.map((label) => [label, OTHER_LABEL]));
    }

    const series = this.create();
    this.#byLabels.set(key, { pairs, series });
    return series;
  }
}

/**
 * All metrics of a process. `counter`, `gauge` and `histogram` define a single series, and their plural forms a family
 * with labels. A duplicate or unconventional name is a programming error and throws.
 */
export class MetricRegistry {
  readonly #names = new Set<string>();
  readonly #readers: (() => ScrapedMetric[])[] = [];
  readonly #series: Series[] = [];

  counter(definition: Definition): Counter {
    return this.counters({ ...definition, labels: [] }).with({});
  }

  counters<L extends string>(definition: Labelled<Definition, L>): MetricFamily<L, Counter> {
    return this.#family("counter", definition, () => new Counter());
  }

  gauge(definition: Definition): Gauge {
    return this.gauges({ ...definition, labels: [] }).with({});
  }

  gauges<L extends string>(definition: Labelled<Definition, L>): MetricFamily<L, Gauge> {
    return this.#family("gauge", definition, () => new Gauge());
  }

  histogram(definition: HistogramDefinition): Histogram {
    return this.histograms({ ...definition, labels: [] }).with({});
  }

  histograms<L extends string>(definition: Labelled<HistogramDefinition, L>): MetricFamily<L, Histogram> {
    const { name, bounds } = definition;
    invariant(
      bounds.every((bound, i) => Number.isFinite(bound) && bound > (bounds[i - 1] ?? -Infinity)),
      `The bounds of ${name} are finite and ascend`,
    );
    return this.#family("histogram", definition, () => new Histogram(bounds));
  }

  /** Defines metrics that share one source, which is called once per scrape. If it returns null, all are omitted. */
  read<S>(source: () => S | null, metrics: readonly CollectedMetric<S>[]): void {
    for (const metric of metrics) this.#register(metric.type, metric);
    this.#readers.push(() => collect(source(), metrics));
  }

  /** Reads all metrics, also those without a value. */
  scrape(): ScrapedMetric[] {
    return this.#readers.flatMap((read) => read());
  }

  /** Renders all metrics that have a value. */
  render(): string {
    return this.scrape().map(renderMetric).join("");
  }

  /** Returns the samples that `render` writes. */
  samples(): SeriesSample[] {
    return this.scrape().flatMap(({ samples }) => samples);
  }

  /** Resets counters and histograms to 0. Gauges and collected metrics are unaffected. */
  reset(): void {
    for (const series of this.#series) {
      if (series instanceof Counter) series.value = 0;
      if (series instanceof Histogram) series.reset();
    }
  }

  #register(type: MetricType, { name, help }: Definition): void {
    const violation = validateMetricName(type, name);
    invariant(violation === null, violation ?? name);
    invariant(!this.#names.has(name), `${name} is defined twice`);
    invariant(help !== "", `${name} says what it is`);
    this.#names.add(name);
  }

  #family<L extends string, T extends Series>(
    type: MetricType,
    { name, help, labels }: Labelled<Definition, L>,
    create: () => T,
  ): MetricFamily<L, T> {
    this.#register(type, { name, help });
    for (const violation of labels.map(validateLabelName)) invariant(violation === null, `${name}: ${violation}`);
    const family = new SeriesFamily(labels, () => {
      const series = create();
      this.#series.push(series);
      return series;
    });
    this.#readers.push(() => [{ name, help, type, samples: family.samples(name) }]);
    return { with: (values) => family.with(values) };
  }
}

/** Normalizes the three kinds of result of {@linkcode CollectedMetric.read}. */
function toSamples(reading: number | null | readonly MetricSample[]): readonly MetricSample[] {
  if (typeof reading === "number") return [{ value: reading }];
  return reading ?? [];
}

/** Reads metrics from their source, and prepends the `shared` labels to those of each sample. */
function collect<S>(
  source: S | null,
  metrics: readonly CollectedMetric<S>[],
  shared: LabelPairs = [],
): ScrapedMetric[] {
  return metrics.map(({ name, help, type, read }) => {
    const reading = source === null ? null : read(source);
    const samples = toSamples(reading).map(({ labels = {}, value }) => ({
      name,
      pairs: [...shared, ...Object.entries(labels)],
      value,
    }));
    return { name, help, type, samples };
  });
}

/** Renders metrics that have another tool's names, to which the registry's conventions do not apply. */
export function renderForeignMetrics<S>(
  source: S,
  metrics: readonly CollectedMetric<S>[],
  labels?: LabelPairs,
): string {
  return collect(source, metrics, labels).map(renderMetric).join("");
}

/** Describes a gauge that is read from a source. */
export function gaugeOf<S>(name: string, help: string, read: CollectedMetric<S>["read"]): CollectedMetric<S> {
  return { type: "gauge", name, help, read };
}

/** Describes a counter that is read from a source. */
export function counterOf<S>(name: string, help: string, read: CollectedMetric<S>["read"]): CollectedMetric<S> {
  return { type: "counter", name, help, read };
}

/** A series with one label, or none if the value is unknown. */
export function labelledSample(label: string, text: string | number, value: number | null): MetricSample[] {
  return value === null ? [] : [{ labels: { [label]: `${text}` }, value }];
}
