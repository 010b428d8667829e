// Names must follow Prometheus' conventions. A validator returns null for a valid name, and otherwise a message, which
// `assertWording()` compares with a snapshot.
import { assertEquals, assertStringIncludes } from "@std/assert";
import { present } from "../../../base/errors.ts";
import { wordingOf } from "../../../tests/wording/mod.ts";
import { validateLabelName, validateMetricName } from "./metric_names.ts";

const assertWording = wordingOf(import.meta.url);

Deno.test("validateMetricName() accepts conventional names in base units", () => {
  assertEquals(validateMetricName("counter", "pgraft_proposals_total"), null);
  assertEquals(validateMetricName("counter", "process_cpu_seconds_total"), null);
  assertEquals(validateMetricName("gauge", "pgraft_term"), null);
  assertEquals(validateMetricName("gauge", "pgraft_members"), null);
  assertEquals(validateMetricName("histogram", "pgraft_commit_duration_seconds"), null);
  assertEquals(validateMetricName("histogram", "pgraft_message_size_bytes"), null);
});

const INVALID_METRICS = [
  { flaw: "a counter without _total", type: "counter", name: "pgraft_proposals", reason: "does not end in _total" },
  { flaw: "a gauge with _total", type: "gauge", name: "pgraft_proposals_total", reason: "is no counter" },
  { flaw: "a name without a prefix", type: "gauge", name: "elections", reason: "after pgraft_ or process_" },
  { flaw: "upper case", type: "gauge", name: "pgraft_Term", reason: "not in lower case" },
  { flaw: "a double underscore", type: "gauge", name: "pgraft__term", reason: "not in lower case" },
  { flaw: "a trailing newline", type: "gauge", name: "pgraft_term\n", reason: "not in lower case" },
  { flaw: "milliseconds", type: "gauge", name: "pgraft_lag_ms", reason: "not in base units" },
  {
    flaw: "milliseconds before _total",
    type: "counter",
    name: "pgraft_apply_milliseconds_total",
    reason: "not in base units",
  },
  { flaw: "kilobytes", type: "gauge", name: "pgraft_log_kb", reason: "not in base units" },
  {
    flaw: "a suffix that is reserved for histograms",
    type: "gauge",
    name: "pgraft_log_count",
    reason: "ends like a part of a histogram",
  },
  {
    flaw: "a histogram without a unit",
    type: "histogram",
    name: "pgraft_commit_duration",
    reason: "does not end in its unit",
  },
] as const;

for (const { flaw, type, name, reason } of INVALID_METRICS) {
  Deno.test(`validateMetricName() rejects ${flaw}`, async (t) => {
    const message = present(validateMetricName(type, name), "the message");

    assertStringIncludes(message, reason);
    await assertWording(t, message);
  });
}

Deno.test("validateLabelName() accepts a lower-case word", () => {
  assertEquals(validateLabelName("peer"), null);
});

const INVALID_LABELS = [
  { flaw: "the label of histogram buckets", name: "le", reason: "is reserved" },
  { flaw: "leading underscores", name: "__name__", reason: "not in lower case" },
  { flaw: "a quote", name: 'a"', reason: "not in lower case" },
];

for (const { flaw, name, reason } of INVALID_LABELS) {
  Deno.test(`validateLabelName() rejects ${flaw}`, async (t) => {
    const message = present(validateLabelName(name), "the message");

    assertStringIncludes(message, reason);
    await assertWording(t, message);
  });
}
