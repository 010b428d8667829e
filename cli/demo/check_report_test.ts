import { assertEquals, assertStringIncludes } from "@std/assert";
import { wordingOf } from "../../tests/wording/mod.ts";
import { systemIo } from "../framework/io.ts";
import { createPaint } from "../framework/text.ts";
import { type DemoCheckReport, printReport, reportLines } from "./check_report.ts";

const assertWording = wordingOf(import.meta.url);

const REPORT: DemoCheckReport = {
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

Deno.test("reportLines() shows every figure and the verdict", async (t) => {
  await assertWording(t, reportLines(REPORT, createPaint(false)).join("\n"));
});

Deno.test("printReport() returns exit code 1 and prints the problems of a failed check", async () => {
  const problems = ["the primary lacks 2 acknowledged rows"];
  const report = { ...REPORT, ok: false, problems, rows_lost: 2 };
  for (const json of [false, true]) {
    const output: string[] = [];
    const io = {
      ...systemIo(),
      color: false,
      out: (text: string | Uint8Array) => Promise.resolve(void output.push(`${text}`)),
    };
    assertEquals(await printReport(report, { json }, io), 1);
    assertStringIncludes(output.join(""), problems.join(""));

    if (json) assertEquals(JSON.parse(output.join("")), report);
    assertEquals(await printReport(REPORT, { json }, io), 0);
  }
});
