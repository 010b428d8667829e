/**
 * The release gate runs all checks of the repository as jobs. Its record lists their runs, oldest first, each with
 * three hashes: of the shipped code (`product`), of the job's own test files (`files`), and of the code that schedules
 * and executes jobs (`harness`).
 *
 * `decidingRun()` takes the current hashes, and returns the run that gives a job its status. If it returns undefined,
 * the job must run again.
 *
 * @module
 */
import { assertEquals, assertThrows } from "@std/assert";
import { decidingRun, elapsedMs, type Inputs, parseRecord, type Run, withRun } from "./record.ts";

const JOB = "unit";
const HASHES: Inputs = { product: "original", files: "original", harness: "original" };
/** A run of that job with those hashes. Its measurements are arbitrary. */
const PASS: Run = { job: JOB, result: "passed", ...HASHES, seconds: 1, cpus: 1, load: 1, seed: null, started: "" };
const FAILURE: Run = { ...PASS, result: "failed" };

Deno.test("decidingRun() keeps a pass while nothing changes", () => {
  assertEquals(decidingRun([PASS], JOB, HASHES), PASS);
});

Deno.test("decidingRun() keeps a failure despite a later pass, so that a flaky job cannot be retried", () => {
  assertEquals(decidingRun([FAILURE, PASS], JOB, HASHES), FAILURE);
});

Deno.test("decidingRun() prefers a failure to an earlier pass", () => {
  assertEquals(decidingRun([PASS, FAILURE], JOB, HASHES), FAILURE);
});

Deno.test("decidingRun() discards a pass when the shipped code changes", () => {
  assertEquals(decidingRun([PASS], JOB, { ...HASHES, product: "edited" }), undefined);
});

Deno.test("decidingRun() discards a pass when the job's files change", () => {
  assertEquals(decidingRun([PASS], JOB, { ...HASHES, files: "edited" }), undefined);
});

Deno.test("decidingRun() keeps a pass when the harness changes, which can only cause failures", () => {
  assertEquals(decidingRun([PASS], JOB, { ...HASHES, harness: "edited" }), PASS);
});

Deno.test("decidingRun() discards a failure when the shipped code changes", () => {
  assertEquals(decidingRun([FAILURE], JOB, { ...HASHES, product: "edited" }), undefined);
});

Deno.test("decidingRun() discards a failure when the job's files change", () => {
  assertEquals(decidingRun([FAILURE], JOB, { ...HASHES, files: "edited" }), undefined);
});

Deno.test("decidingRun() discards a failure when the harness changes", () => {
  assertEquals(decidingRun([FAILURE], JOB, { ...HASHES, harness: "edited" }), undefined);
});

Deno.test("withRun() replaces a job's earlier pass", () => {
  const earlierPass = { ...PASS, product: "older" };

  assertEquals(withRun([earlierPass], PASS), [PASS]);
});

Deno.test("withRun() keeps the latest run of another job, even after the shipped code has changed", () => {
  const otherJob = { ...PASS, job: "other" };
  const newPass = { ...PASS, product: "edited" };

  assertEquals(withRun([otherJob], newPass), [otherJob, newPass]);
});

Deno.test("withRun() keeps a failure after an edit of the job's files, which might be reverted", () => {
  const newPass = { ...PASS, files: "edited" };

  assertEquals(withRun([FAILURE], newPass), [FAILURE, newPass]);
});

Deno.test("withRun() drops all of a job's earlier runs, even a failure, after the shipped code has changed", () => {
  const earlierRuns = [FAILURE, { ...PASS, files: "edited" }];
  const newPass = { ...PASS, product: "edited" };

  assertEquals(withRun(earlierRuns, newPass), [newPass]);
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

/** A line in the record's former format, which had one hash instead of three. */
const OLD_LINE = JSON.stringify({ hash: "original", job: JOB, result: "passed" });

Deno.test("parseRecord() skips lines of the old format", () => {
  const text = [OLD_LINE, JSON.stringify(PASS), OLD_LINE].join("\n");

  const runs = parseRecord(text, () => {});

  assertEquals(runs, [PASS]);
});

Deno.test("parseRecord() warns once about several lines of the old format", () => {
  const text = [OLD_LINE, JSON.stringify(PASS), OLD_LINE].join("\n");
  const warnings: string[] = [];

  parseRecord(text, (warning) => warnings.push(warning));

  assertEquals(warnings.length, 1);
});

Deno.test("parseRecord() rejects a damaged line by its number", () => {
  assertThrows(() => parseRecord("{}", () => {}), Error, "Line 1");
});
