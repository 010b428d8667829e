import { assertEquals } from "@std/assert";
import { present } from "../../../base/errors.ts";
import { wordingOf } from "../../../tests/wording/mod.ts";
import { validateLabelName, validateMetricName } from "./metric_names.ts";

const assertWording = wordingOf(import.meta.url);

Deno.test("validateMetricName() accepts conventional names in base units", () => {
  for (
    const [type, name] of [
      ["counter", "pgraft_proposals_total"],
      ["counter", "process_cpu_seconds_total"],
      ["gauge", "pgraft_term"],
      ["gauge", "pgraft_members"],
      ["histogram", "pgraft_commit_duration_seconds"],
      ["histogram", "pgraft_message_size_bytes"],
    ] as const
  ) {
    assertEquals(validateMetricName(type, name), null, name);
  }
});

Deno.test("validateMetricName() explains each kind of invalid name", async (t) => {
  const table = [
    ["counter", "pgraft_proposals"],
    ["gauge", "pgraft_proposals_total"],
    ["gauge", "elections"],
    ["gauge", "pgraft_Term"],
    ["gauge", "pgraft__term"],
    ["gauge", "pgraft_term\n"],
    ["gauge", "pgraft_lag_ms"],
    ["counter", "pgraft_apply_milliseconds_total"],
    ["gauge", "pgraft_log_kb"],
    ["gauge", "pgraft_log_count"],
    ["histogram", "pgraft_commit_duration"],
  ] as const;
  const messages: Record<string, string> = {};

  for (const [type, name] of table) messages[name] = present(validateMetricName(type, name), `the fault of ${name}`);

  await assertWording(t, messages);
});

Deno.test("validateLabelName() rejects reserved and malformed names", async (t) => {
  assertEquals(validateLabelName("peer"), null);
  await assertWording(t, present(validateLabelName("le"), "the message"));
  await assertWording(t, present(validateLabelName("__name__"), "the message"));
  await assertWording(t, present(validateLabelName('a"'), "the message"));
});
