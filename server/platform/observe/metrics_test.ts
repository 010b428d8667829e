// A MetricRegistry renders metrics in Prometheus' text format. `counter()`, `gauge()` and `histogram()` define a metric
// without labels, and their plurals one with labels. `read()` defines metrics that are computed from a source.
import { assertEquals, assertNotMatch, assertStringIncludes, assertThrows } from "@std/assert";
import { InvariantError } from "../../../base/mod.ts";
import { checkExposition } from "../../../tests/kits/server/observe/exposition.ts";
import { MAX_SERIES, MetricRegistry } from "./metrics.ts";

/** Asserts that a text is valid in Prometheus' text format, and returns it. */
function validated(text: string): string {
  assertEquals(checkExposition(text), [], text);
  return text;
}

Deno.test("render() writes counters and gauges with their headers", () => {
  const metrics = new MetricRegistry();
  const counter = metrics.counter({ name: "pgraft_jobs_total", help: "Jobs" });
  const level = metrics.gauge({ name: "pgraft_level", help: "Level" });
  counter.add();
  counter.add(2.5);
  level.set(7);
  level.add(-9);

  assertEquals(
    validated(metrics.render()),
    `# HELP pgraft_jobs_total Jobs
# TYPE pgraft_jobs_total counter
pgraft_jobs_total 3.5
# HELP pgraft_level Level
# TYPE pgraft_level gauge
pgraft_level -2
`,
  );
});

Deno.test("render() writes cumulative histogram buckets with inclusive bounds", () => {
  const metrics = new MetricRegistry();
  const sizes = metrics.histogram({ name: "pgraft_size_bytes", help: "Sizes", bounds: [1, 10] });
  for (const size of [0.5, 1, 2, 10, 11]) sizes.observe(size);

  assertEquals(
    validated(metrics.render()),
    `# HELP pgraft_size_bytes Sizes
# TYPE pgraft_size_bytes histogram
pgraft_size_bytes_bucket{le="1"} 2
pgraft_size_bytes_bucket{le="10"} 4
pgraft_size_bytes_bucket{le="+Inf"} 5
pgraft_size_bytes_sum 24.5
pgraft_size_bytes_count 5
`,
  );
});

Deno.test("render() writes one series for each combination of label values", () => {
  const metrics = new MetricRegistry();
  const calls = metrics.counters({ name: "pgraft_calls_total", help: "Calls", labels: ["route", "method"] });
  calls.with({ method: "GET", route: "/a" }).add();
  calls.with({ route: "/b", method: "GET" }).add();
  calls.with({ route: "/a", method: "GET" }).add();

  const text = validated(metrics.render());

  assertStringIncludes(text, 'calls_total{route="/a",method="GET"} 2\n');
  assertStringIncludes(text, 'calls_total{route="/b",method="GET"} 1\n');
});

Deno.test("render() writes a histogram's labels on each of its series", () => {
  const metrics = new MetricRegistry();
  const times = metrics.histograms({ name: "pgraft_time_seconds", help: "Times", labels: ["route"], bounds: [1] });
  times.with({ route: "/a" }).observe(2);

  const text = validated(metrics.render());

  assertStringIncludes(text, 'seconds_bucket{route="/a",le="1"} 0\n');
  assertStringIncludes(text, 'seconds_bucket{route="/a",le="+Inf"} 1\n');
  assertStringIncludes(text, 'seconds_count{route="/a"} 1\n');
});

Deno.test("render() escapes help texts and label values", () => {
  const metrics = new MetricRegistry();
  const named = metrics.gauges({ name: "pgraft_named", help: 'A \\ and "\na line', labels: ["name"] });
  named.with({ name: 'a\\b"c\nd},e \ud800' }).set(1);

  const text = validated(metrics.render());
  assertStringIncludes(text, '# HELP pgraft_named A \\\\ and "\\na line\n');
  assertStringIncludes(text, '{name="a\\\\b\\"c\\nd},e \ufffd"} 1\n');
});

Deno.test("render() writes special and large numbers in Prometheus' notation", () => {
  const metrics = new MetricRegistry();
  const gauge = metrics.gauge({ name: "pgraft_number", help: "A number" });
  const table: readonly (readonly [number, string])[] = [
    [Infinity, "+Inf"],
    [-Infinity, "-Inf"],
    [NaN, "NaN"],
    [1e21, "1e+21"],
    [-0.25, "-0.25"],
    [9007199254740991, "9007199254740991"],
  ];

  for (const [value, written] of table) {
    gauge.set(value);
    assertStringIncludes(validated(metrics.render()), `\npgraft_number ${written}\n`);
  }
});

Deno.test("read() calls its source once per rendering for all of its metrics", () => {
  const metrics = new MetricRegistry();
  let sourceReads = 0;
  metrics.read(() => ++sourceReads, [
    { name: "pgraft_a", help: "A", type: "gauge", read: (n) => n },
    { name: "pgraft_b_total", help: "B", type: "counter", read: (n) => n },
    { name: "pgraft_d", help: "D", type: "gauge", read: (n) => [{ labels: { peer: "2" }, value: n * 2 }] },
  ]);
  assertEquals(sourceReads, 0);

  metrics.render();
  const text = validated(metrics.render());

  assertEquals(sourceReads, 2);
  assertStringIncludes(text, "\npgraft_a 2\n");
  assertStringIncludes(text, "\npgraft_b_total 2\n");
  assertStringIncludes(text, '\npgraft_d{peer="2"} 4\n');
});

Deno.test("read() leaves out a metric whose value is null", () => {
  const metrics = new MetricRegistry();
  metrics.read(() => 1, [
    { name: "pgraft_known", help: "Known", type: "gauge", read: (n) => n },
    { name: "pgraft_unknown", help: "Unknown", type: "gauge", read: () => null },
  ]);

  const text = validated(metrics.render());

  assertNotMatch(text, /pgraft_unknown/);
});

Deno.test("read() leaves its metrics out while there is no source", () => {
  const metrics = new MetricRegistry();
  metrics.read((): number | null => null, [{ name: "pgraft_a", help: "A", type: "gauge", read: (n) => n }]);

  assertEquals(metrics.render(), "");
});

Deno.test("with() merges the series beyond the limit into one", () => {
  const metrics = new MetricRegistry();
  const calls = metrics.counters({ name: "pgraft_calls_total", help: "Calls", labels: ["route"] });
  for (let i = 0; i < MAX_SERIES + 5; i++) {
    calls.with({ route: `/${i}` }).add();
  }
  calls.with({ route: "/0" }).add();

  const text = validated(metrics.render());
  const series = text.trimEnd().split("\n").filter((line) => !line.startsWith("#"));
  assertEquals(series.length, MAX_SERIES + 1);
  assertStringIncludes(text, '{route="other"} 5\n');
  assertStringIncludes(text, '{route="/0"} 2\n');
});

Deno.test("MetricRegistry rejects a name that is taken", () => {
  const metrics = new MetricRegistry();
  const taken = { name: "pgraft_taken", help: "Taken" };
  metrics.gauge(taken);

  assertThrows(() => metrics.counter(taken), InvariantError);
  assertThrows(() => metrics.gauge(taken), InvariantError);
  assertThrows(() => metrics.read(() => 1, [{ ...taken, type: "gauge", read: (n) => n }]), InvariantError);
});

Deno.test("MetricRegistry rejects an empty help text", () => {
  assertThrows(() => new MetricRegistry().gauge({ name: "pgraft_mute", help: "" }), InvariantError);
});

Deno.test("MetricRegistry rejects a reserved label", () => {
  assertThrows(() => new MetricRegistry().gauges({ name: "pgraft_g", help: "G", labels: ["le"] }), InvariantError);
});

Deno.test("MetricRegistry rejects histogram bounds that are not a finite ascending list", () => {
  const histogram = { name: "pgraft_h_seconds", help: "H" };

  assertThrows(() => new MetricRegistry().histogram({ ...histogram, bounds: [2, 1] }), InvariantError);
  assertThrows(() => new MetricRegistry().histogram({ ...histogram, bounds: [1, Infinity] }), InvariantError);
});

Deno.test("a counter rejects an increment that is negative or NaN", () => {
  const counter = new MetricRegistry().counter({ name: "pgraft_jobs_total", help: "Jobs" });

  assertThrows(() => counter.add(-1), InvariantError);
  assertThrows(() => counter.add(NaN), InvariantError);
});

Deno.test("a histogram rejects NaN", () => {
  const times = new MetricRegistry().histogram({ name: "pgraft_time_seconds", help: "Times", bounds: [1] });

  assertThrows(() => times.observe(NaN), InvariantError);
});

/** Scrapes the metrics, and writes each sample as its label pairs followed by its value. */
function summarizeScrape(metrics: MetricRegistry): { name: string; type: string; samples: string[] }[] {
  return metrics.scrape().map(({ name, type, samples }) => ({
    name,
    type,
    samples: samples.map(({ pairs, value }) => [...pairs.map((pair) => pair.join("=")), value].join(" ")),
  }));
}

Deno.test("scrape() returns each metric with its samples", () => {
  const metrics = new MetricRegistry();
  metrics.counter({ name: "pgraft_jobs_total", help: "Jobs" }).add(2);
  metrics.gauges({ name: "pgraft_level", help: "Level", labels: ["node"] }).with({ node: "a" }).set(7);
  metrics.histogram({ name: "pgraft_size_bytes", help: "Size", bounds: [1] });

  assertEquals(summarizeScrape(metrics), [
    { name: "pgraft_jobs_total", type: "counter", samples: ["2"] },
    { name: "pgraft_level", type: "gauge", samples: ["node=a 7"] },
    // Two buckets, the sum and the count.
    { name: "pgraft_size_bytes", type: "histogram", samples: ["le=1 0", "le=+Inf 0", "0", "0"] },
  ]);
});

Deno.test("scrape() returns a metric without samples until its source has a value", () => {
  const metrics = new MetricRegistry();
  let source: number | null = null;
  metrics.read(() => source, [{ name: "pgraft_term", help: "Term", type: "gauge", read: (value) => value }]);

  const before = summarizeScrape(metrics);
  source = 3;
  const after = summarizeScrape(metrics);

  assertEquals(before, [{ name: "pgraft_term", type: "gauge", samples: [] }]);
  assertEquals(after, [{ name: "pgraft_term", type: "gauge", samples: ["3"] }]);
});

Deno.test("reset() zeroes counters and histograms, but not gauges", () => {
  const metrics = new MetricRegistry();
  metrics.counter({ name: "pgraft_jobs_total", help: "Jobs" }).add(2);
  metrics.gauge({ name: "pgraft_level", help: "Level" }).set(7);
  const calls = metrics.counters({ name: "pgraft_calls_total", help: "Calls", labels: ["route"] });
  calls.with({ route: "/a" }).add();
  metrics.histogram({ name: "pgraft_size_bytes", help: "Size", bounds: [1] }).observe(5);

  metrics.reset();

  const text = validated(metrics.render());
  assertStringIncludes(text, "pgraft_jobs_total 0\n");
  assertStringIncludes(text, "pgraft_level 7\n");
  assertStringIncludes(text, 'pgraft_calls_total{route="/a"} 0\n');
  assertStringIncludes(text, "pgraft_size_bytes_sum 0\n");
  assertStringIncludes(text, "pgraft_size_bytes_count 0\n");
});

Deno.test("samples() returns a histogram's buckets, sum and count", () => {
  const metrics = new MetricRegistry();
  const name = "pgraft_wait_seconds";

  metrics.histogram({ name, help: "Waits", bounds: [1] }).observe(2);

  assertEquals(metrics.samples(), [
    { name: `${name}_bucket`, pairs: [["le", "1"]], value: 0 },
    { name: `${name}_bucket`, pairs: [["le", "+Inf"]], value: 1 },
    { name: `${name}_sum`, pairs: [], value: 2 },
    { name: `${name}_count`, pairs: [], value: 1 },
  ]);
});
