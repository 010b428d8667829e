/**
 * Writes metrics in Prometheus's text exposition format.
 *
 * @module
 */

export type MetricType = "counter" | "gauge" | "histogram";
/** Label names with their values, in the order in which they are written. */
export type LabelPairs = readonly (readonly [name: string, value: string])[];

/** One line of the Prometheus text. */
export interface SeriesSample {
  readonly name: string;
  readonly pairs: LabelPairs;
  readonly value: number;
}

/** A metric with its current samples. */
export interface ScrapedMetric {
  readonly name: string;
  readonly help: string;
  readonly type: MetricType;
  readonly samples: readonly SeriesSample[];
}

export function renderMetric({ name, type, help, samples }: ScrapedMetric): string {
  if (samples.length === 0) return "";
  return `# HELP ${name} ${escapeText(help)}\n# TYPE ${name} ${type}\n${samples.map(renderSample).join("")}`;
}

function renderSample({ name, pairs, value }: SeriesSample): string {
  if (pairs.length === 0) return `${name} ${formatValue(value)}\n`;
  const labels = pairs.map(([label, text]) => `${label}="${escapeLabelValue(text)}"`);
  return `${name}{${labels.join(",")}} ${formatValue(value)}\n`;
}

function escapeLabelValue(text: string): string {
  return escapeText(text.toWellFormed()).replaceAll('"', '\\"');
}

export function formatValue(value: number): string {
  if (value === Infinity) return "+Inf";
  return value === -Infinity ? "-Inf" : String(value);
}

function escapeText(text: string): string {
  return text.replaceAll("\\", "\\\\").replaceAll("\n", "\\n");
}
