/**
 * The gate's record: one JSON line for each run of a job. It is only appended to and names no machine, so it can be
 * committed, and the records of several machines can be concatenated.
 *
 * @module
 */
import { join } from "node:path";
import * as v from "valibot";
import { readTextFileIfExists } from "../../../base/mod.ts";

export const RECORD_FILE = "tests/gate.jsonl";

const RUN = v.object({
  hash: v.string(),
  job: v.string(),
  /** `skipped`: a program was missing, so some or all of the job's tests did not run. */
  result: v.picklist(["passed", "failed", "skipped", "interrupted"]),
  /** Null if the job's seeds are fixed in its source. */
  seed: v.nullable(v.number()),
  seconds: v.number(),
  /** The mean of the machine's load average while the job ran. */
  load: v.number(),
  started: v.string(),
});

export type Run = v.InferOutput<typeof RUN>;
export type JobStatus = "passed" | "failed" | "pending";

export async function readRecord(root: string): Promise<Run[]> {
  const lines = (await readTextFileIfExists(join(root, RECORD_FILE)) ?? "").split("\n");
  return lines.flatMap((line, index) => {
    try {
      return line === "" ? [] : [v.parse(RUN, JSON.parse(line))];
    } catch (cause) {
      throw new Error(`Line ${index + 1} of ${RECORD_FILE} is invalid: restore the file with Git`, { cause });
    }
  });
}

export function appendRun(root: string, run: Run): Promise<void> {
  return Deno.writeTextFile(join(root, RECORD_FILE), `${JSON.stringify(run)}\n`, { append: true });
}

/** One failure outweighs any number of passes, so that a flaky test cannot be rerun until it passes. */
export function statusOf(record: readonly Run[], hash: string, job: string): JobStatus {
  const results = record.filter((run) => run.hash === hash && run.job === job).map((run) => run.result);
  if (results.includes("failed")) return "failed";
  return results.includes("passed") ? "passed" : "pending";
}

/** The latest run of a job that completed, with any hash. */
export function lastCompletedRun(record: readonly Run[], job: string): Run | undefined {
  return record.findLast((run) => run.job === job && (run.result === "passed" || run.result === "failed"));
}
