/** @import { ChartSampleJson, ViewInput } from "./types.ts" */
import { h } from "./dom.js";
import { countText, sizeText, spanText, timeText } from "./format.js";
import { panel } from "./parts.js";

const MAX_SAMPLES = 720;
/** Samples come every five seconds. A line is broken where more than two are missing. */
export const MAX_SAMPLE_GAP_MS = 16_000;
/** A young cluster gets a shorter axis. */
const WINDOWS_MINUTES = [5, 15, 60];
const [WIDTH, HEIGHT] = [720, 100];

/** @type {[Exclude<keyof ChartSampleJson, "at_ms">, string, (value: number) => string, number][]} With the least top of the axis. */
const CHARTS = [
  ["writes", "Writes per second", countText, 16],
  ["commit_ms", "Commit latency", spanText, 4],
  ["lag_bytes", "Largest lag", sizeText, 65_536],
  ["sessions", "Sessions", countText, 8],
];

/**
 * @param {readonly ChartSampleJson[]} samples
 * @param {ChartSampleJson | null} sample
 */
export function withSample(samples, sample) {
  if (sample === null || sample.at_ms <= (samples.at(-1)?.at_ms ?? 0)) {
    return samples;
  }
  return [...samples.slice(1 - MAX_SAMPLES), sample];
}

/**
 * @param {readonly (readonly [x: number, y: number, atMs: number] | null)[]} points
 * @returns {[line: string, area: string]}
 */
function pathsOf(points) {
  /** @type {(readonly number[])[][]} */
  const runs = [];
  for (const [at, point] of points.entries()) {
    if (point === null) continue;
    const before = points[at - 1];
    if (!before || point[2] - before[2] > MAX_SAMPLE_GAP_MS) runs.push([]);
    runs.at(-1)?.push(point);
  }
  const lines = runs.map((run) => run.map(([x, y]) => `${x},${y}`).join(" "));
  return [
    lines.map((line) => `M${line}h0`).join(""),
    lines.map((line, at) => `M${line}V${HEIGHT}H${runs[at]?.[0]?.[0]}z`).join(
      "",
    ),
  ];
}

/**
 * @param {ViewInput} input
 * @param {readonly ChartSampleJson[]} samples
 * @param {number} spanMs
 * @param {typeof CHARTS[number]} chart
 */
function chartOf(
  { app, overview },
  samples,
  spanMs,
  [field, title, format, least],
) {
  const endMs = samples.at(-1)?.at_ms ?? 0;
  const peak = Math.max(0, ...samples.map((one) => one[field] ?? 0));
  // The axis doubles, so that it seldom changes.
  const top = least * 2 ** Math.max(0, Math.ceil(Math.log2(peak / least)));
  /** @param {number} atMs */
  const xOf = (atMs) => Math.round(WIDTH * (1 - (endMs - atMs) / spanMs));
  const [line, area] = pathsOf(
    samples.map(({ at_ms: atMs, [field]: value }) =>
      value === null
        ? null
        : [xOf(atMs), Math.round(HEIGHT * (1 - value / top)), atMs]
    ),
  );
  const { pointedAtMs } = app.state;
  // The last sample is a few seconds old, and must not contradict the sentence on top.
  const isOutdated = pointedAtMs === null && overview.summary.level === "down";
  const shown = isOutdated
    ? null
    : samples.find(({ at_ms }) => at_ms >= (pointedAtMs ?? endMs))?.[field] ??
      null;
  const changeMs = overview.change?.from ? overview.change.lost_at_ms : 0;
  /** @param {PointerEvent & { currentTarget: Element }} event */
  const onpointermove = ({ clientX, currentTarget }) => {
    const { right, width } = currentTarget.getBoundingClientRect();
    app.update({ pointedAtMs: endMs - spanMs * (right - clientX) / width });
  };
  return h(
    "figure",
    { "data-chart": field },
    h(
      "figcaption",
      {},
      title,
      h("strong", {}, shown === null ? "–" : format(shown)),
    ),
    h(
      "svg",
      {
        viewBox: `0 0 ${WIDTH} ${HEIGHT}`,
        preserveAspectRatio: "none",
        "aria-hidden": "true",
        onpointermove,
        onpointerleave: () => app.update({ pointedAtMs: null }),
      },
      h("path.area", { d: area }),
      h("path.line", { d: line }),
      changeMs > endMs - spanMs &&
        h("path.mark", { d: `M${Math.min(WIDTH, xOf(changeMs))},0V${HEIGHT}` }),
      pointedAtMs !== null &&
        h("path.pointer", { d: `M${xOf(pointedAtMs)},0V${HEIGHT}` }),
    ),
    h("small", {}, `peak ${format(peak)}`),
  );
}

/**
 * The last hour. A dashed line marks the last change of primary.
 *
 * @param {ViewInput} input
 */
export function chartsPanel(input) {
  const { samples, pointedAtMs } = input.app.state;
  const endMs = samples.at(-1)?.at_ms ?? 0;
  const ageMs = endMs - (samples[0]?.at_ms ?? 0);
  const minutes = WINDOWS_MINUTES.find((one) => ageMs <= one * 60_000) ?? 60;
  const spanMs = minutes * 60_000;
  const recent = samples.filter(({ at_ms }) => at_ms >= endMs - spanMs);
  return panel(
    minutes === 60 ? "The last hour" : `The last ${minutes} minutes`,
    h(
      "span.quiet",
      {},
      pointedAtMs === null ? "" : `at ${timeText(pointedAtMs, input.nowMs)}`,
    ),
    h(
      "div.charts",
      {},
      CHARTS.map((chart) => chartOf(input, recent, spanMs, chart)),
    ),
  );
}
