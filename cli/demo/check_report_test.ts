// `pgraft demo --check` kills the primary of a temporary cluster while a client writes rows, and reports the result.

import { assertEquals, assertMatch, assertStringIncludes } from "@std/assert";
import { wordingOf } from "../../tests/wording/mod.ts";
import { EXIT } from "../framework/failure.ts";
import { systemIo } from "../framework/io.ts";
import { createPaint } from "../framework/text.ts";
import { type DemoCheckReport, printReport, reportLines } from "./check_report.ts";

/** Compares a text with the snapshot of its exact wording, in tests/wording/snapshots. */
const assertWording = wordingOf(import.meta.url);

/** Node 3 was killed, and node 1 took over. The figures are arbitrary. */
const PASSED: DemoCheckReport = {
  ok: true,
  problems: [],
  postgresql: "PostgreSQL 18.4 from npm",
  writable_ms: 4231,
  whole_ms: 4300,
  downtime_ms: 268,
  back_ms: 700,
  total_ms: 8100,
  killed: 3,
  primary: 1,
  epoch: 2,
  rows_acknowledged: 250,
  rows_doubtful: 1,
  rows_lost: 0,
  rows_twice: 0,
};

const PROBLEM = "the primary lacks 2 acknowledged rows";
const FAILED: DemoCheckReport = { ...PASSED, ok: false, problems: [PROBLEM], rows_lost: 2 };

/** Calls `printReport()`, and returns its exit code and its output. */
async function print(report: DemoCheckReport, options: { json: boolean }): Promise<{ code: number; out: string }> {
  let out = "";
  const capture = (text: string | Uint8Array): Promise<void> => {
    out += text;
    return Promise.resolve();
  };
  const code = await printReport(report, options, { ...systemIo(), color: false, out: capture });
  return { code, out };
}

Deno.test("reportLines() shows every figure and the verdict", async (t) => {
  const noColors = createPaint(false);

  const text = reportLines(PASSED, noColors).join("\n");

  assertMatch(text, /write downtime after killing node3 +0\.27 s/);
  assertMatch(text, /rows acknowledged +250/);
  assertStringIncludes(text, "Check passed: node1 is the primary");
  await assertWording(t, text);
});

Deno.test("printReport() succeeds for a passed check, in either format", async () => {
  const asText = await print(PASSED, { json: false });
  const asJson = await print(PASSED, { json: true });

  assertEquals(asText.code, EXIT.ok);
  assertEquals(asJson.code, EXIT.ok);
});

Deno.test("printReport() fails with the problems of a failed check", async () => {
  const { code, out } = await print(FAILED, { json: false });

  assertEquals(code, EXIT.failure);
  assertStringIncludes(out, PROBLEM);
});

Deno.test("printReport() fails with the whole report of a failed check in JSON", async () => {
  const { code, out } = await print(FAILED, { json: true });

  assertEquals(code, EXIT.failure);
  assertEquals(JSON.parse(out), FAILED);
});
