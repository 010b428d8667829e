// Names must follow Prometheus' conventions. A validator returns null for a valid name, and otherwise a message, which
// `assertWording()` compares with a snapshot.
import { assertEquals } from "@std/assert";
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
  { flaw: "a counter without _total", type: "counter", name: "pgraft_proposals" },
  { flaw: "a gauge with _total", type: "gauge", name: "pgraft_proposals_total" },
  { flaw: "a name without a prefix", type: "gauge", name: "elections" },
  { flaw: "upper case", type: "gauge", name: "pgraft_Term" },
  { flaw: "a double underscore", type: "gauge", name: "pgraft__term" },
  { flaw: "a trailing newline", type: "gauge", name: "pgraft_term\n" },
  { flaw: "milliseconds", type: "gauge", name: "pgraft_lag_ms" },
  { flaw: "milliseconds before _total", type: "counter", name: "pgraft_apply_milliseconds_total" },
  { flaw: "kilobytes", type: "gauge", name: "pgraft_log_kb" },
  { flaw: "a suffix that is reserved for histograms", type: "gauge", name: "pgraft_log_count" },
  { flaw: "a histogram without a unit", type: "histogram", name: "pgraft_commit_duration" },
] as const;

for (const { flaw, type, name } of INVALID_METRICS) {
  Deno.test(`validateMetricName() rejects ${flaw}`, async (t) => {
    const message = validateMetricName(type, name);

    await assertWording(t, present(message, "the message"));
  });
}

Deno.test("validateLabelName() accepts a lower-case word", () => {
  assertEquals(validateLabelName("peer"), null);
});

const INVALID_LABELS = [
  { flaw: "the label of histogram buckets", name: "le" },
  { flaw: "leading underscores", name: "__name__" },
  { flaw: "a quote", name: 'a"' },
];

for (const { flaw, name } of INVALID_LABELS) {
  Deno.test(`validateLabelName() rejects ${flaw}`, async (t) => {
    const message = validateLabelName(name);

    await assertWording(t, present(message, "the message"));
  });
}
