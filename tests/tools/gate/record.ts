/**
 * The gate's record, with one JSON line for each run. It has each job's latest result, and all failures of the newest
 * product. It names no machine, so it can be committed, and the records of several machines can be concatenated.
 *
 * @module
 */
import { join } from "node:path";
import * as v from "valibot";
import { readTextFileIfExists } from "../../../base/mod.ts";

export const RECORD_FILE = "tests/gate.jsonl";

/** The hashes of what a run depends on; see sources.ts. */
const INPUTS = v.object({ product: v.string(), files: v.string(), harness: v.string() });

const RUN = v.object({
  job: v.string(),
  result: v.picklist(["passed", "failed"]),
  /** The first assertion that failed. */
  failure: v.optional(v.string()),
  seconds: v.number(),
  /** The mean number of CPUs that the job used; null if that was not measured. */
  cpus: v.nullable(v.number()),
  /** The mean of the machine's load average while the job ran. */
  load: v.number(),
  /** Null if the job's seeds are fixed in its source. */
  seed: v.nullable(v.number()),
  started: v.string(),
  ...INPUTS.entries,
});

/** In the old format, one hash covered the product and all tests. */
const OLD_RUN = v.object({ hash: v.string() });

export type Inputs = v.InferOutput<typeof INPUTS>;
export type Run = v.InferOutput<typeof RUN>;
export type JobStatus = "passed" | "failed" | "pending";

/** Returns the runs, oldest first. `warn` is called once if some lines have the old format. */
export function parseRecord(text: string, warn: (message: string) => void): Run[] {
  const runs: Run[] = [];
  let oldLines = 0;
  for (const [index, line] of text.split("\n").entries()) {
    if (line === "") continue;
    try {
      const json: unknown = JSON.parse(line);
      if (v.is(OLD_RUN, json)) oldLines += 1;
      else runs.push(v.parse(RUN, json));
    } catch (cause) {
      throw new Error(`Line ${index + 1} of ${RECORD_FILE} is invalid: restore the file with Git`, { cause });
    }
  }
  if (oldLines > 0) warn(`Ignoring ${oldLines} results in ${RECORD_FILE}: their old format does not name the product`);
  return runs.sort((a, b) => a.started.localeCompare(b.started));
}

export async function readRecord(root: string, warn: (message: string) => void): Promise<Run[]> {
  return parseRecord(await readTextFileIfExists(join(root, RECORD_FILE)) ?? "", warn);
}

/** Replaces the file atomically. It is sorted by job, so that a diff shows what has changed. */
export async function writeRecord(root: string, record: readonly Run[]): Promise<void> {
  const lines = record.toSorted((a, b) => a.job.localeCompare(b.job)).map((run) => `${JSON.stringify(run)}\n`);
  const draft = join(root, "dist", `gate-${crypto.randomUUID()}.jsonl`);
  await Deno.writeTextFile(draft, lines.join(""));
  await Deno.rename(draft, join(root, RECORD_FILE));
}

/** Adds a run, and drops those that it makes obsolete. */
export function withRun(record: readonly Run[], run: Run): Run[] {
  const runs = [...record, run];
  const latest = new Map(runs.map((one) => [one.job, one]));
  // A failure outlives the job's next run, or an edit that is reverted later would erase it.
  return runs.filter((one) => latest.get(one.job) === one || (one.result === "failed" && one.product === run.product));
}

/**
 * Finds the run that decides a job's status. One failure outweighs any number of passes, so that a flaky test cannot be
 * rerun until it passes. The harness can cause a failure, but not a pass, so a change to it clears only failures.
 */
export function decidingRun(record: readonly Run[], job: string, inputs: Inputs): Run | undefined {
  const runs = record.filter((run) => run.job === job && run.product === inputs.product && run.files === inputs.files);
  const failure = runs.find((run) => run.result === "failed" && run.harness === inputs.harness);
  return failure ?? runs.findLast((run) => run.result === "passed");
}

/** The time during which at least one of the runs was in progress. Pauses between the gate's passes do not count. */
export function elapsedMs(runs: readonly Run[]): number {
  let totalMs = 0;
  let countedUntilMs = -Infinity;
  for (const { started, seconds } of runs.toSorted((a, b) => a.started.localeCompare(b.started))) {
    const startMs = Date.parse(started);
    const endMs = startMs + seconds * 1000;
    if (endMs <= countedUntilMs) continue;
    totalMs += endMs - Math.max(startMs, countedUntilMs);
    countedUntilMs = endMs;
  }
  return totalMs;
}
