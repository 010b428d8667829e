/**
 * Prometheus's naming conventions. The registry checks each metric when it is defined, because renaming a released one
 * would break dashboards.
 *
 * @module
 */
import type { MetricType } from "./metrics_text.ts";

const METRIC_NAME = /^(pgraft|process)_[a-z0-9]+(_[a-z0-9]+)*$/;

/** Base units only: a dashboard must never have to guess a factor. */
const NOT_A_BASE_UNIT =
  /_(ms|us|ns|msec|milliseconds|microseconds|nanoseconds|minutes|hours|days|kb|mb|gb|kilobytes|megabytes|percent)(_|$)/;
const LABEL_NAME = /^[a-z][a-z0-9_]*$/;
/** The suffixes that the text format appends to a histogram's name. */
const RESERVED_SUFFIX = /_(bucket|sum|count)$/;

/** Label names that the text format itself uses. */
const RESERVED_LABELS: ReadonlySet<string> = new Set(["le", "quantile"]);

/** Returns the first violation of the naming conventions, or null. */
export function validateMetricName(type: MetricType, name: string): string | null {
  if (!METRIC_NAME.test(name)) return `${name} is not in lower case after pgraft_ or process_`;
  if (NOT_A_BASE_UNIT.test(name)) return `${name} is not in base units (seconds, bytes, ratio)`;
  if (RESERVED_SUFFIX.test(name)) return `${name} ends like a part of a histogram`;
  const endsInTotal = name.endsWith("_total");
  if (type === "counter" && !endsInTotal) return `The counter ${name} does not end in _total`;
  if (type !== "counter" && endsInTotal) return `${name} ends in _total and is no counter`;
  if (type === "histogram" && !/_(seconds|bytes)$/.test(name)) return `The histogram ${name} does not end in its unit`;
  return null;
}

/** Returns the violation of the naming conventions, or null. */
export function validateLabelName(name: string): string | null {
  if (!LABEL_NAME.test(name)) return `The label ${name} is not in lower case`;
  return RESERVED_LABELS.has(name) ? `The label ${name} is reserved` : null;
}
