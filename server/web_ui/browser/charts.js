/**
 * The overview's time series charts, drawn as SVG. They share one time axis and one pointer position.
 *
 * @module
 */
/** @import { ChartSampleJson, OverviewJson } from "./core/types.ts" */
import { panel } from "./core/components.js";
import { h, tag } from "./core/dom.js";
import { clockText, countText, durationText, sizeText, timeText } from "./core/format.js";
import { state, update } from "./core/state.js";

/** One hour of samples. */
const MAX_SAMPLES = 720;
/** Samples come every five seconds. A line is broken where more than two are missing. */
export const MAX_SAMPLE_GAP_MS = 16_000;
/** A young cluster gets a shorter axis. */
const WINDOWS_MINUTES = [5, 15, 60];
// The size of a chart in SVG units. It is stretched to fit its element.
const CHART_WIDTH = 720;
const CHART_HEIGHT = 100;

/**
 * @typedef {object} Chart
 * @property {Exclude<keyof ChartSampleJson, "at_ms">} field
 * @property {string} title
 * @property {(value: number) => string} format
 * @property {number} minScale The lowest top of the value axis, so that noise does not look like a spike.
 */

/** @typedef {{ x: number, y: number, atMs: number }} ChartPoint */

/** @type {Chart[]} */
const CHARTS = [
  { field: "writes_per_second", title: "Writes per second", format: countText, minScale: 16 },
  { field: "commit_ms", title: "Commit latency", format: durationText, minScale: 4 },
  { field: "lag_bytes", title: "Max replication lag", format: sizeText, minScale: 65_536 },
  { field: "sessions", title: "Sessions", format: countText, minScale: 8 },
];

/**
 * Appends a sample if it is new, and drops the oldest beyond the limit.
 *
 * @param {readonly ChartSampleJson[]} samples
 * @param {ChartSampleJson | null} sample
 */
export function withSample(samples, sample) {
  if (sample === null || sample.at_ms <= (samples.at(-1)?.at_ms ?? 0)) return samples;
  return [...samples.slice(1 - MAX_SAMPLES), sample];
}

/**
 * Returns the SVG paths of a series and of the area below it. Both are interrupted where samples are missing.
 *
 * @param {readonly (ChartPoint | null)[]} points
 */
function seriesPaths(points) {
  /** @type {ChartPoint[][]} */
  const runs = [];
  for (const [index, point] of points.entries()) {
    if (point === null) continue;
    const previous = points[index - 1];
    if (!previous || point.atMs - previous.atMs > MAX_SAMPLE_GAP_MS) runs.push([]);
    runs.at(-1)?.push(point);
  }

  let line = "";
  let area = "";
  for (const run of runs) {
    const coordinates = run.map(({ x, y }) => `${x},${y}`).join(" ");
    // The empty segment `h0` gives a single point something to draw.
    line += `M${coordinates}h0`;
    area += `M${coordinates}V${CHART_HEIGHT}H${run[0]?.x}z`;
  }
  return { line, area };
}

/**
 * Renders one chart over the `spanMs` up to the newest sample. The caption shows the value under the pointer, or else
 * the newest one.
 *
 * @param {OverviewJson} overview
 * @param {readonly ChartSampleJson[]} samples
 * @param {number} spanMs
 * @param {Chart} chart
 */
function chartOf(overview, samples, spanMs, { field, title, format, minScale }) {
  const endMs = samples.at(-1)?.at_ms ?? 0;
  const peak = Math.max(0, ...samples.map((sample) => sample[field] ?? 0));
  // The scale is a power of two times its minimum, so that it seldom changes.
  const top = minScale * 2 ** Math.max(0, Math.ceil(Math.log2(peak / minScale)));
  /** @param {number} atMs */
  const xOf = (atMs) => Math.round(CHART_WIDTH * (1 - (endMs - atMs) / spanMs));
  const points = samples.map((sample) => {
    const value = sample[field];
    if (value === null) return null;
    return { x: xOf(sample.at_ms), y: Math.round(CHART_HEIGHT * (1 - value / top)), atMs: sample.at_ms };
  });
  const { line, area } = seriesPaths(points);

  const { pointedAtMs } = state;
  // The last sample is a few seconds old, and must not show writes while the headline reports an outage.
  const isOutdated = pointedAtMs === null && overview.summary.level === "down";
  const selected = samples.find(({ at_ms }) => at_ms >= (pointedAtMs ?? endMs));
  const shown = isOutdated ? null : selected?.[field] ?? null;
  // Only a change away from an earlier primary is marked. Time 0 lies outside the axis once there are samples.
  const changeMs = overview.primary_change?.from ? overview.primary_change.writes_stopped_at_ms : 0;
  const showsChange = changeMs > endMs - spanMs;
  /** @param {PointerEvent & { currentTarget: Element }} event */
  const onpointermove = ({ clientX, currentTarget }) => {
    const { right, width } = currentTarget.getBoundingClientRect();
    update({ pointedAtMs: endMs - spanMs * (right - clientX) / width });
  };

  return h(
    "figure",
    { "data-chart": field },
    tag("figcaption", title, tag("strong", shown === null ? "–" : format(shown))),
    h(
      "svg",
      {
        viewBox: `0 0 ${CHART_WIDTH} ${CHART_HEIGHT}`,
        preserveAspectRatio: "none",
        "aria-hidden": "true",
        onpointermove,
        onpointerleave: () => update({ pointedAtMs: null }),
      },
      h("path.area", { d: area }),
      h("path.line", { d: line }),
      showsChange && h("path.mark", { d: `M${Math.min(CHART_WIDTH, xOf(changeMs))},0V${CHART_HEIGHT}` }),
      pointedAtMs !== null && h("path.pointer", { d: `M${xOf(pointedAtMs)},0V${CHART_HEIGHT}` }),
    ),
    tag(
      "small.row.spread.axis",
      [1, 0.5, 0].map((share) => tag("span", endMs > 0 && clockText(endMs - share * spanMs))),
    ),
    tag("small", `peak ${format(peak)}`),
  );
}

/**
 * Renders the charts of up to an hour. A dashed line marks the last change of primary.
 *
 * @param {OverviewJson} overview
 */
export function chartsPanel(overview) {
  const { samples, pointedAtMs } = state;
  const endMs = samples.at(-1)?.at_ms ?? 0;
  const ageMs = endMs - (samples[0]?.at_ms ?? 0);
  const minutes = WINDOWS_MINUTES.find((length) => ageMs <= length * 60_000) ?? 60;
  const spanMs = minutes * 60_000;
  const recent = samples.filter(({ at_ms }) => at_ms >= endMs - spanMs);
  return panel(
    minutes === 60 ? "Last hour" : `Last ${minutes} minutes`,
    tag("span.quiet", pointedAtMs === null ? "" : `at ${timeText(pointedAtMs)}`),
    tag("div.charts", CHARTS.map((chart) => chartOf(overview, recent, spanMs, chart))),
  );
}
