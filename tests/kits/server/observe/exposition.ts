import { validateMetricName } from "../../../../server/platform/observe/metric_names.ts";
import type { MetricType } from "../../../../server/platform/observe/metrics_text.ts";

interface Sample {
  readonly name: string;
  /** Each as it is written, `name="value"`, in sorted order. */
  readonly labels: readonly string[];
  readonly value: number;
}

const METRIC = /^# HELP ([a-zA-Z_:][\w:]*) .+\n# TYPE \1 (counter|gauge|histogram)\n((?:.+\n)+)$/;
const SAMPLE = /^([a-zA-Z_:][\w:]*)(?:\{(.*)\})? ([+-]?Inf|NaN|[+-]?(?:\d+\.?\d*|\.\d+)(?:[eE][+-]?\d+)?)$/;
const LABEL = /[a-zA-Z_]\w*="(?:[^"\\]|\\[\\n"])*"/g;

function parseNumber(text: string): number {
  return Number(text.replace("Inf", "Infinity"));
}

/** Returns null if the line is malformed, or has a label twice. */
function parseSample(line: string): Sample | null {
  const [, name, labelText = "", value = ""] = SAMPLE.exec(line) ?? [];
  const labels = labelText.match(LABEL) ?? [];
  const labelNames = new Set(labels.map((label) => label.split("=")[0]));
  if (!name || labels.join() !== labelText || labelNames.size < labels.length) return null;
  return { name, labels: labels.toSorted(), value: parseNumber(value) };
}

function isBound(label: string): boolean {
  return label.startsWith("le=");
}

function* checkHistogramSeries(name: string, series: readonly Sample[]): Generator<string> {
  let last = { bound: -Infinity, value: 0 };
  for (const { labels, value } of series.filter((sample) => sample.name === `${name}_bucket`)) {
    const bound = parseNumber(labels.find(isBound)?.split('"')[1] || "NaN");
    if (!(bound > last.bound)) yield `the buckets of ${name} do not ascend`;
    if (value < last.value) yield `the buckets of ${name} are not cumulative`;
    last = { bound, value };
  }
  if (last.bound !== Infinity) yield `${name} has no last bucket +Inf`;
  const count = series.find((sample) => sample.name === `${name}_count`);
  if (count?.value !== last.value) yield `${name}_count is not its last bucket`;
  if (!series.some((sample) => sample.name === `${name}_sum`)) yield `${name} has no _sum`;
}

function* checkMetric(name: string, type: MetricType, lines: readonly string[]): Generator<string> {
  const fault = validateMetricName(type, name);
  if (fault !== null) yield fault;
  const ownNames = type === "histogram" ? [`${name}_bucket`, `${name}_sum`, `${name}_count`] : [name];
  const samples = new Map<string, Sample>();
  for (const line of lines) {
    const sample = parseSample(line);
    if (sample === null || !ownNames.includes(sample.name)) {
      yield `no sample of ${name}: ${line}`;
      continue;
    }
    const key = `${sample.name}{${sample.labels}}`;
    if (samples.has(key)) yield `the series ${key} comes twice`;
    samples.set(key, sample);
    if (type !== "gauge" && !sample.name.endsWith("_sum") && !(sample.value >= 0)) yield `no count: ${line}`;
  }
  if (type !== "histogram") return;
  const series = Map.groupBy(samples.values(), ({ labels }) => labels.filter((label) => !isBound(label)).join());
  for (const one of series.values()) yield* checkHistogramSeries(name, one);
}

/**
 * Checks Prometheus text against the format and the naming conventions, and returns the problems. Each metric must be
 * one block: its HELP line, its TYPE line, and at least one sample.
 */
export function checkExposition(text: string): string[] {
  const names = new Set<string>();
  return text.split(/^(?=# HELP )/m).flatMap((block) => {
    const [, name, type, body = ""] = METRIC.exec(block) ?? [];
    if (!name) return [`no metric: ${block}`];
    if (names.has(name)) return [`${name} is in two places`];
    names.add(name);
    return [...checkMetric(name, type as MetricType, body.split("\n").slice(0, -1))];
  });
}
