import { assertEquals, assertStringIncludes, assertThrows } from "@std/assert";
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
  const times = metrics.histograms({ name: "pgraft_time_seconds", help: "Times", labels: ["route"], bounds: [1] });
  times.with({ route: "/a" }).observe(2);

  const text = validated(metrics.render());
  assertStringIncludes(text, 'calls_total{route="/a",method="GET"} 2\n');
  assertStringIncludes(text, 'calls_total{route="/b",method="GET"} 1\n');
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
    { name: "pgraft_c", help: "C", type: "gauge", read: () => null },
    { name: "pgraft_d", help: "D", type: "gauge", read: (n) => [{ labels: { peer: "2" }, value: n * 2 }] },
  ]);
  assertEquals(sourceReads, 0);

  metrics.render();
  const text = validated(metrics.render());

  assertEquals(sourceReads, 2);
  assertStringIncludes(text, "\npgraft_a 2\n");
  assertStringIncludes(text, "\npgraft_b_total 2\n");
  assertStringIncludes(text, '\npgraft_d{peer="2"} 4\n');
  assertEquals(text.includes("pgraft_c"), false);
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
  const [headerLines, otherSeries, afterLastNewline] = [2, 1, 1];
  assertEquals(text.split("\n").length, headerLines + MAX_SERIES + otherSeries + afterLastNewline);
  assertStringIncludes(text, '{route="other"} 5\n');
  assertStringIncludes(text, '{route="/0"} 2\n');
});

Deno.test("a registry rejects duplicate names and invalid definitions", () => {
  const metrics = new MetricRegistry();
  metrics.gauge({ name: "pgraft_taken", help: "Taken" });
  const registrations: readonly (() => unknown)[] = [
    () => metrics.counter({ name: "pgraft_taken", help: "Counter" }),
    () => metrics.gauge({ name: "pgraft_taken", help: "Again" }),
    () => metrics.gauge({ name: "pgraft_mute", help: "" }),
    () => metrics.gauges({ name: "pgraft_g", help: "G", labels: ["le"] }),
    () => metrics.histogram({ name: "pgraft_h_seconds", help: "H", bounds: [2, 1] }),
    () => metrics.histogram({ name: "pgraft_h_seconds", help: "H", bounds: [1, Infinity] }),
    () => metrics.read(() => 1, [{ name: "pgraft_taken", help: "Read", type: "gauge", read: (n) => n }]),
  ];

  for (const register of registrations) assertThrows(register, InvariantError);
});

Deno.test("a counter rejects negative values and NaN, and a histogram rejects NaN", () => {
  const metrics = new MetricRegistry();
  const counter = metrics.counter({ name: "pgraft_jobs_total", help: "Jobs" });
  const times = metrics.histogram({ name: "pgraft_time_seconds", help: "Times", bounds: [1] });

  assertThrows(() => counter.add(-1), InvariantError);
  assertThrows(() => counter.add(NaN), InvariantError);
  assertThrows(() => times.observe(NaN), InvariantError);
});

Deno.test("scrape() returns all metrics, including those of a source that has no value yet", () => {
  const metrics = new MetricRegistry();
  metrics.counter({ name: "pgraft_jobs_total", help: "Jobs" }).add(2);
  const levels = metrics.gauges({ name: "pgraft_level", help: "Level", labels: ["node"] });
  levels.with({ node: "a" }).set(7);
  metrics.histogram({ name: "pgraft_size_bytes", help: "Size", bounds: [1] });
  let source: number | null = null;
  metrics.read(() => source, [{ name: "pgraft_term", help: "Term", type: "gauge", read: (value) => value }]);

  /** Each metric as its name, its type, and its samples as [label pairs, value]. */
  const read = (): unknown[] =>
    metrics.scrape().map(({ name, type, samples }) => {
      return [name, type, samples.map(({ pairs, value }) => [pairs, value])];
    });

  assertEquals(read(), [
    ["pgraft_jobs_total", "counter", [[[], 2]]],
    ["pgraft_level", "gauge", [[[["node", "a"]], 7]]],
    ["pgraft_size_bytes", "histogram", [[[["le", "1"]], 0], [[["le", "+Inf"]], 0], [[], 0], [[], 0]]],
    ["pgraft_term", "gauge", []],
  ]);

  source = 3;
  assertEquals(read().at(-1), ["pgraft_term", "gauge", [[[], 3]]]);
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

  for (
    const line of [
      "pgraft_jobs_total 0",
      "pgraft_level 7",
      'pgraft_calls_total{route="/a"} 0',
      "pgraft_size_bytes_sum 0",
      "pgraft_size_bytes_count 0",
    ]
  ) assertStringIncludes(text, `${line}\n`);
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
