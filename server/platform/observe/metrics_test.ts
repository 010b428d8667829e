import { assertEquals, assertStringIncludes, assertThrows } from "@std/assert";
import { InvariantError } from "../../../base/mod.ts";
import { checkExposition } from "../../../tests/kits/server/observe/exposition.ts";
import { MAX_SERIES, MetricRegistry } from "./metrics.ts";

function clean(text: string): string {
  assertEquals(checkExposition(text), [], text);
  return text;
}

Deno.test("render() writes counters and gauges with their headers", () => {
  const collectors = new MetricRegistry();
  const made = collectors.counter({ name: "pgraft_made_total", help: "Made" });
  const level = collectors.gauge({ name: "pgraft_level", help: "Level" });
  made.add();
  made.add(2.5);
  level.set(7);
  level.add(-9);

  assertEquals(
    clean(collectors.render()),
    `# HELP pgraft_made_total Made
# TYPE pgraft_made_total counter
pgraft_made_total 3.5
# HELP pgraft_level Level
# TYPE pgraft_level gauge
pgraft_level -2
`,
  );
});

Deno.test("render() writes a histogram cumulatively, a bound in its own bucket", () => {
  const collectors = new MetricRegistry();
  const sizes = collectors.histogram({ name: "pgraft_size_bytes", help: "Sizes", bounds: [1, 10] });
  for (const size of [0.5, 1, 2, 10, 11]) sizes.observe(size);

  assertEquals(
    clean(collectors.render()),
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
  const collectors = new MetricRegistry();
  const calls = collectors.counters({ name: "pgraft_calls_total", help: "Calls", labels: ["route", "method"] });
  calls.with({ method: "GET", route: "/a" }).add();
  calls.with({ route: "/b", method: "GET" }).add();
  calls.with({ route: "/a", method: "GET" }).add();
  const times = collectors.histograms({ name: "pgraft_time_seconds", help: "Times", labels: ["route"], bounds: [1] });
  times.with({ route: "/a" }).observe(2);

  const text = clean(collectors.render());
  assertStringIncludes(text, 'calls_total{route="/a",method="GET"} 2\n');
  assertStringIncludes(text, 'calls_total{route="/b",method="GET"} 1\n');
  assertStringIncludes(text, 'seconds_bucket{route="/a",le="1"} 0\n');
  assertStringIncludes(text, 'seconds_bucket{route="/a",le="+Inf"} 1\n');
  assertStringIncludes(text, 'seconds_count{route="/a"} 1\n');
});

Deno.test("render() escapes help texts and label values", () => {
  const collectors = new MetricRegistry();
  const named = collectors.gauges({ name: "pgraft_named", help: 'A \\ and "\na line', labels: ["name"] });
  named.with({ name: 'a\\b"c\nd},e \ud800' }).set(1);

  const text = clean(collectors.render());
  assertStringIncludes(text, '# HELP pgraft_named A \\\\ and "\\na line\n');
  assertStringIncludes(text, '{name="a\\\\b\\"c\\nd},e \ufffd"} 1\n');
});

Deno.test("render() writes numbers as the format has them", () => {
  const collectors = new MetricRegistry();
  const gauge = collectors.gauge({ name: "pgraft_number", help: "A number" });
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
    assertStringIncludes(clean(collectors.render()), `\npgraft_number ${written}\n`);
  }
});

Deno.test("read() asks its source once for all of its metrics, at each rendering", () => {
  const collectors = new MetricRegistry();
  let asked = 0;
  collectors.read(() => ++asked, [
    { name: "pgraft_a", help: "A", type: "gauge", read: (n) => n },
    { name: "pgraft_b_total", help: "B", type: "counter", read: (n) => n },
    { name: "pgraft_c", help: "C", type: "gauge", read: () => null },
    { name: "pgraft_d", help: "D", type: "gauge", read: (n) => [{ labels: { peer: "2" }, value: n * 2 }] },
  ]);
  assertEquals(asked, 0);

  collectors.render();
  const text = clean(collectors.render());

  assertEquals(asked, 2);
  assertStringIncludes(text, "\npgraft_a 2\n");
  assertStringIncludes(text, "\npgraft_b_total 2\n");
  assertStringIncludes(text, '\npgraft_d{peer="2"} 4\n');
  assertEquals(text.includes("pgraft_c"), false);
});

Deno.test("read() leaves its metrics out while there is no source", () => {
  const collectors = new MetricRegistry();
  collectors.read((): number | null => null, [{ name: "pgraft_a", help: "A", type: "gauge", read: (n) => n }]);
  assertEquals(collectors.render(), "");
});

Deno.test("with() counts what exceeds the limit of series together", () => {
  const collectors = new MetricRegistry();
  const calls = collectors.counters({ name: "pgraft_calls_total", help: "Calls", labels: ["route"] });
  for (let i = 0; i < MAX_SERIES + 5; i++) {
    calls.with({ route: `/${i}` }).add();
  }
  calls.with({ route: "/0" }).add();

  const text = clean(collectors.render());
  assertEquals(text.split("\n").length, 2 + MAX_SERIES + 1 + 1);
  assertStringIncludes(text, '{route="other"} 5\n');
  assertStringIncludes(text, '{route="/0"} 2\n');
});

Deno.test("a registry refuses what breaks the conventions, and a name that is taken", () => {
  const collectors = new MetricRegistry();
  collectors.gauge({ name: "pgraft_taken", help: "Taken" });
  const faults: readonly (() => unknown)[] = [
    () => collectors.counter({ name: "pgraft_taken", help: "Counter" }),
    () => collectors.gauge({ name: "pgraft_taken", help: "Again" }),
    () => collectors.gauge({ name: "pgraft_mute", help: "" }),
    () => collectors.gauges({ name: "pgraft_g", help: "G", labels: ["le"] }),
    () => collectors.histogram({ name: "pgraft_h_seconds", help: "H", bounds: [2, 1] }),
    () => collectors.histogram({ name: "pgraft_h_seconds", help: "H", bounds: [1, Infinity] }),
    () => collectors.read(() => 1, [{ name: "pgraft_taken", help: "Read", type: "gauge", read: (n) => n }]),
  ];
  for (const fault of faults) assertThrows(fault, InvariantError);
});

Deno.test("a counter refuses to go down, and a histogram what is no number", () => {
  const collectors = new MetricRegistry();
  const made = collectors.counter({ name: "pgraft_made_total", help: "Made" });
  const times = collectors.histogram({ name: "pgraft_time_seconds", help: "Times", bounds: [1] });
  assertThrows(() => made.add(-1), InvariantError);
  assertThrows(() => made.add(NaN), InvariantError);
  assertThrows(() => times.observe(NaN), InvariantError);
});

Deno.test("scrape() reads all metrics, also those of a source, and those without a value", () => {
  const collectors = new MetricRegistry();
  collectors.counter({ name: "pgraft_made_total", help: "Made" }).add(2);
  const levels = collectors.gauges({ name: "pgraft_level", help: "Level", labels: ["room"] });
  levels.with({ room: "a" }).set(7);
  collectors.histogram({ name: "pgraft_size_bytes", help: "Size", bounds: [1] });
  let source: number | null = null;
  collectors.read(() => source, [{ name: "pgraft_term", help: "Term", type: "gauge", read: (value) => value }]);
  const read = (): unknown[] =>
    collectors.scrape().map((
      { name, type, samples },
    ) => [name, type, samples.map(({ pairs, value }) => [pairs, value])]);
  assertEquals(read(), [
    ["pgraft_made_total", "counter", [[[], 2]]],
    ["pgraft_level", "gauge", [[[["room", "a"]], 7]]],
    ["pgraft_size_bytes", "histogram", [[[["le", "1"]], 0], [[["le", "+Inf"]], 0], [[], 0], [[], 0]]],
    ["pgraft_term", "gauge", []],
  ]);
  source = 3;
  assertEquals(read()[3], ["pgraft_term", "gauge", [[[], 3]]]);
});

Deno.test("reset() has counters and histograms begin at 0, and leaves gauges", () => {
  const collectors = new MetricRegistry();
  collectors.counter({ name: "pgraft_made_total", help: "Made" }).add(2);
  collectors.gauge({ name: "pgraft_level", help: "Level" }).set(7);
  const calls = collectors.counters({ name: "pgraft_calls_total", help: "Calls", labels: ["route"] });
  calls.with({ route: "/a" }).add();
  collectors.histogram({ name: "pgraft_size_bytes", help: "Size", bounds: [1] }).observe(5);
  collectors.reset();
  const text = clean(collectors.render());
  for (
    const line of [
      "pgraft_made_total 0",
      "pgraft_level 7",
      'pgraft_calls_total{route="/a"} 0',
      "pgraft_size_bytes_sum 0",
      "pgraft_size_bytes_count 0",
    ]
  ) assertStringIncludes(text, `${line}\n`);
});

Deno.test("samples() returns every line of the text, a histogram's too", () => {
  const collectors = new MetricRegistry();
  const name = "pgraft_wait_seconds";
  collectors.histogram({ name, help: "Waits", bounds: [1] }).observe(2);
  assertEquals(collectors.samples(), [
    { name: `${name}_bucket`, pairs: [["le", "1"]], value: 0 },
    { name: `${name}_bucket`, pairs: [["le", "+Inf"]], value: 1 },
    { name: `${name}_sum`, pairs: [], value: 2 },
    { name: `${name}_count`, pairs: [], value: 1 },
  ]);
});
