import { assertEquals } from "@std/assert";
import { dirname, join } from "node:path";
import { present } from "../../../base/mod.ts";
import { stagingFolder } from "../../../deploy/packaging/tools.ts";
import { needing, runTool } from "../../kits/programs.ts";
import { listFiles } from "../runner/jobs.ts";
import type { TestCase } from "../runner/report.ts";
import { judge } from "./execute.ts";
import { hashSources } from "./hash.ts";
import { discoverJobs } from "./jobs.ts";
import { type JobStatus, RECORD_FILE, type Run, statusOf } from "./record.ts";

const JOBS = await discoverJobs();

Deno.test("every test file belongs to a job, and job names are unique", async () => {
  const covered = JOBS.flatMap(({ work }) => work.kind === "tests" ? work.tests.files : []);
  assertEquals((await listFiles("", "_test.ts")).filter((file) => !covered.includes(file)), []);
  assertEquals(new Set(JOBS.map((job) => job.name)).size, JOBS.length);
});

Deno.test("a failure stays until the hash changes, and a skipped or interrupted job stays pending", () => {
  const cases: [Run["result"][], JobStatus][] = [
    [["passed"], "passed"],
    [["failed", "passed"], "failed"],
    [["passed", "failed"], "failed"],
    [["skipped", "interrupted"], "pending"],
    [["skipped", "interrupted", "passed"], "passed"],
  ];
  for (const [results, status] of cases) {
    const record = results.map((result) => ({
      hash: "a",
      job: "j",
      result,
      seed: 1,
      seconds: 1,
      load: 1,
      started: "",
    }));
    assertEquals(statusOf(record, "a", "j"), status);
    assertEquals(statusOf(record, "b", "j"), "pending");
  }
});

Deno.test("a job passes only if all of its tests ran, and a missing program hides no other failure", () => {
  const job = present(JOBS.find(({ work }) => work.kind === "tests"), "a job with tests");
  const passed: TestCase = { file: "", name: "test", outcome: "passed", seconds: 1, error: "", command: "" };
  const skipped: TestCase = { ...passed, outcome: "skipped" };
  const failed: TestCase = { ...passed, outcome: "failed" };
  const missing: TestCase = { ...failed, error: "NotFound: Failed to spawn 'java': entity not found" };
  const cases: [isSuccess: boolean, TestCase[], Run["result"]][] = [
    [true, [passed], "passed"],
    [true, [], "failed"],
    [true, [passed, skipped], "skipped"],
    [false, [passed, missing], "skipped"],
    [false, [failed, missing], "failed"],
    [false, [skipped], "failed"],
  ];
  for (const [isSuccess, tests, result] of cases) assertEquals(judge(job, isSuccess, tests).result, result);
});

Deno.test(needing("the hash covers code and tests, but not the version, the record or prose", "git"), async () => {
  await using root = await stagingFolder();
  await runTool(["git", "init", root.path]);
  const edits: [path: string, text: string, changesHash: boolean][] = [
    ["deno.json", `{ "version": "1.0.0-rc.1", "links": [] }`, true],
    ["a.ts", `"1.0.0"`, true],
    ["deploy/chart/Chart.yaml", "name: a\nversion: 1.0.0-rc.1", true],
    ["deno.json", `{ "version": "1.0.0" }`, false],
    ["deploy/chart/Chart.yaml", "name: a\nversion: 1.0.0", false],
    [RECORD_FILE, "{}", false],
    ["docs/a.md", "Prose.", false],
    ["docs/a.md", "Prose.\n\n```sh start\npgraft serve\n```", true],
    ["a.ts", `"1.0.1"`, true],
    ["tests/a_test.ts", "test()", true],
  ];
  let previous = "";
  for (const [path, text, changesHash] of edits) {
    await Deno.mkdir(dirname(join(root.path, path)), { recursive: true });
    await Deno.writeTextFile(join(root.path, path), text);
    const hash = await hashSources(root.path);
    assertEquals(hash !== previous, changesHash, `${path}: ${text}`);
    previous = hash;
  }
});
