/**
 * The release gate runs all checks of the repository as jobs. Its record lists their runs, oldest first. Each run names
 * its candidate, the newest commit that changed shipped code, and the newest commit that fixed its job.
 *
 * @module
 */
import { assertEquals, assertThrows } from "@std/assert";
import type { History } from "./history.ts";
import { cpuTimeRatios, elapsedMs, parseRecord, type Run, statusOf, withRun } from "./record.ts";

const JOB = "unit";
const MEASUREMENTS = { seconds: 1, cpus: 1, load: 1, seed: null, started: "" };
const PASS: Run = { job: JOB, result: "passed", commit: "first", candidate: "first", ...MEASUREMENTS };
const FAILURE: Run = { ...PASS, result: "failed" };

/** The history since the last release, with these candidates and perhaps a fix of the job. */
function historyOf(commits: readonly string[], fix?: string): History {
  const candidates = commits.map((commit) => ({ commit, subject: "", changesProtocol: false }));
  return { candidates, fixes: new Map(fix === undefined ? [] : [[JOB, fix]]) };
}

Deno.test("a job without a run is pending", () => {
  assertEquals(statusOf([{ ...PASS, job: "other" }], JOB, historyOf(["first"])), "pending");
});

Deno.test("a pass counts while the shipped code stays the same", () => {
  assertEquals(statusOf([PASS], JOB, historyOf(["first"])), "passed");
});

Deno.test("a job is pending again when the shipped code changes", () => {
  assertEquals(statusOf([PASS], JOB, historyOf(["first", "second"])), "pending");
});

Deno.test("a failure outweighs a later pass, so that a flaky job cannot be retried", () => {
  assertEquals(statusOf([FAILURE, PASS], JOB, historyOf(["first"])), "failed");
});

Deno.test("a failure outweighs a pass on a later candidate that does not fix it", () => {
  const laterPass = { ...PASS, candidate: "second" };

  assertEquals(statusOf([FAILURE, laterPass], JOB, historyOf(["first", "second"])), "failed");
});

Deno.test("a failed job is pending again after a fix", () => {
  assertEquals(statusOf([FAILURE], JOB, historyOf(["first"], "fix")), "pending");
});

Deno.test("a pass after a fix resolves the failure", () => {
  assertEquals(statusOf([FAILURE, { ...PASS, fix: "fix" }], JOB, historyOf(["first"], "fix")), "passed");
});

Deno.test("a job that fails despite a fix needs another one", () => {
  const runs = [FAILURE, { ...FAILURE, fix: "fix" }, { ...PASS, fix: "fix" }];

  assertEquals(statusOf(runs, JOB, historyOf(["first"], "fix")), "failed");
});

Deno.test("withRun() keeps a job's runs on earlier candidates", () => {
  const laterPass = { ...PASS, candidate: "second" };

  assertEquals(withRun([FAILURE], laterPass, historyOf(["first", "second"])), [FAILURE, laterPass]);
});

Deno.test("withRun() drops only its own job's runs from before the last release", () => {
  const released = { ...PASS, candidate: "released" };
  const otherJob = { ...released, job: "other" };

  assertEquals(withRun([released, otherJob], PASS, historyOf(["first"])), [otherJob, PASS]);
});

function runBetween(startSecond: number, endSecond: number): Run {
  return { ...PASS, started: new Date(startSecond * 1000).toISOString(), seconds: endSecond - startSecond };
}

Deno.test("elapsedMs() is 0 without any run", () => {
  assertEquals(elapsedMs([]), 0);
});

Deno.test("elapsedMs() counts the overlap of two runs once, even if they are out of order", () => {
  assertEquals(elapsedMs([runBetween(5, 20), runBetween(0, 10)]), 20_000);
});

Deno.test("elapsedMs() adds nothing for runs that lie within a longer one", () => {
  assertEquals(elapsedMs([runBetween(0, 30), runBetween(5, 10), runBetween(20, 25)]), 30_000);
});

Deno.test("elapsedMs() omits a pause between runs", () => {
  assertEquals(elapsedMs([runBetween(0, 10), runBetween(100, 110)]), 20_000);
});

Deno.test("parseRecord() rejects a damaged line by its number", () => {
  assertThrows(() => parseRecord("{}"), Error, "Line 1");
});

Deno.test("cpuTimeRatios() compares each run's CPU time with the previous pass of its job", () => {
  const first = { ...PASS, cpus: 0.5, seconds: 100 };
  const onlyRunOfOtherJob = { ...PASS, job: "other", cpus: 1, seconds: 7 };
  const second = { ...PASS, cpus: 0.75, seconds: 200 };

  assertEquals(cpuTimeRatios([first, onlyRunOfOtherJob, second]), [3]);
});

Deno.test("cpuTimeRatios() does not compare with a failure, which may have ended early", () => {
  const runs = [{ ...PASS, seconds: 100 }, { ...FAILURE, seconds: 10 }, { ...PASS, seconds: 200 }];

  assertEquals(cpuTimeRatios(runs), [0.1, 2]);
});
