/**
 * The release gate runs all checks of the repository as jobs. `judge()` derives a job's result from whether its process
 * exited successfully, and from the tests that it reported. `firstFailure()` sums up a failed job for the gate's
 * record, from the problems of its tests or else from its output.
 *
 * @module
 */
import { assertEquals } from "@std/assert";
import { present } from "../../../base/mod.ts";
import { REPOSITORY_ROOT } from "../../kits/repository.ts";
import type { TestCase } from "../runner/report.ts";
import { firstFailure, judge } from "./execute.ts";
import { discoverJobs } from "./jobs.ts";

/** Any job that runs test files, as opposed to a program. */
const JOB = present((await discoverJobs()).find(({ work }) => work.kind === "tests"), "a job with tests");
const EXIT_SUCCESS = true;
const EXIT_FAILURE = false;

const PASSED: TestCase = { file: "", name: "test", outcome: "passed", seconds: 1, error: "", command: "" };
const SKIPPED: TestCase = { ...PASSED, outcome: "skipped" };
const FAILED: TestCase = { ...PASSED, outcome: "failed" };
const LACKS_PROGRAM: TestCase = { ...FAILED, error: "NotFound: Failed to spawn 'java': entity not found" };

Deno.test("judge() passes a job whose tests all passed", () => {
  assertEquals(judge(JOB, EXIT_SUCCESS, [PASSED]).result, "passed");
});

Deno.test("judge() fails a job that ran no test", () => {
  assertEquals(judge(JOB, EXIT_SUCCESS, []).result, "failed");
});

Deno.test("judge() counts a job as skipped if one of its tests was", () => {
  assertEquals(judge(JOB, EXIT_SUCCESS, [PASSED, SKIPPED]).result, "skipped");
});

Deno.test("judge() counts a job as skipped if its only failure is a missing program", () => {
  assertEquals(judge(JOB, EXIT_FAILURE, [PASSED, LACKS_PROGRAM]).result, "skipped");
});

Deno.test("judge() does not let a missing program hide another failure", () => {
  assertEquals(judge(JOB, EXIT_FAILURE, [FAILED, LACKS_PROGRAM]).result, "failed");
});

Deno.test("judge() does not let a skipped test hide a failure of the process", () => {
  assertEquals(judge(JOB, EXIT_FAILURE, [SKIPPED]).result, "failed");
});

const NO_OUTPUT = "";
const NO_PROBLEMS: readonly string[] = [];

Deno.test("firstFailure() takes the first problem that is not a skipped test", () => {
  const problems = ["Skipped: a", "Failed: b", "Failed: c"];

  assertEquals(firstFailure(problems, NO_OUTPUT), "Failed: b");
});

Deno.test("firstFailure() puts a problem on one line, without its stack", () => {
  const problem = "Failed: a test\n    AssertionError: 1 is not 2\n      at b.ts:1";

  assertEquals(firstFailure([problem], NO_OUTPUT), "Failed: a test AssertionError: 1 is not 2");
});

Deno.test("firstFailure() makes a path relative to the repository", () => {
  const problem = `Failed: a test in ${REPOSITORY_ROOT}/a.ts`;

  assertEquals(firstFailure([problem], NO_OUTPUT), "Failed: a test in a.ts");
});

Deno.test("firstFailure() replaces the job's temporary directory with TMPDIR", () => {
  const output = "Error: no /tmp/pgraft-0123abcd/x";

  assertEquals(firstFailure(NO_PROBLEMS, output), "Error: no TMPDIR/x");
});

Deno.test("firstFailure() finds an error in the output, even after a timestamp", () => {
  const output = "ready\n  12.5 Error: no file\n    at y\nlog";

  assertEquals(firstFailure(NO_PROBLEMS, output), "12.5 Error: no file");
});

Deno.test("firstFailure() finds a simulator's failing seed in the output", () => {
  const output = "seed 61586233: Violation: no leader\n    at y\n90 seeds";

  assertEquals(firstFailure(NO_PROBLEMS, output), "seed 61586233: Violation: no leader");
});

Deno.test("firstFailure() takes the output's last line if none looks like an error", () => {
  const output = "seed 1\nseed 2 lost a commit\n";

  assertEquals(firstFailure(NO_PROBLEMS, output), "seed 2 lost a commit");
});
