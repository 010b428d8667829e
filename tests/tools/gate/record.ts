/**
 * The gate's record, with one JSON line for each run since the last release. It names no machine, so it can be
 * committed, and the records of several machines can be concatenated.
 *
 * @module
 */
import { join } from "node:path";
import * as v from "valibot";
import { readTextFileIfExists } from "../../../base/mod.ts";
import type { History } from "./history.ts";

export const RECORD_FILE = "tests/gate.jsonl";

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
  commit: v.string(),
  /** The newest commit that had changed shipped code. */
  candidate: v.string(),
  /** The newest commit that had fixed this job. Its message has the cause. */
  fix: v.optional(v.string()),
});

export type Run = v.InferOutput<typeof RUN>;
export type JobStatus = "passed" | "failed" | "pending";

/** Returns the runs, oldest first. */
export function parseRecord(text: string): Run[] {
  const runs: Run[] = [];
  for (const [index, line] of text.split("\n").entries()) {
    if (line === "") continue;
    try {
      runs.push(v.parse(RUN, JSON.parse(line)));
    } catch (cause) {
      throw new Error(`Line ${index + 1} of ${RECORD_FILE} is invalid: restore the file with Git`, { cause });
    }
  }
  return runs.sort((a, b) => a.started.localeCompare(b.started));
}

export async function readRecord(root: string): Promise<Run[]> {
  return parseRecord(await readTextFileIfExists(join(root, RECORD_FILE)) ?? "");
}

/** Replaces the file atomically. It is sorted by job, so that a diff shows what has changed. */
export async function writeRecord(root: string, record: readonly Run[]): Promise<void> {
  const lines = record.toSorted((a, b) => a.job.localeCompare(b.job)).map((run) => `${JSON.stringify(run)}\n`);
  const draft = join(root, "dist", `gate-${crypto.randomUUID()}.jsonl`);
  await Deno.writeTextFile(draft, lines.join(""));
  await Deno.rename(draft, join(root, RECORD_FILE));
}

/** The runs since the last release. Earlier ones only tell the scheduler how long their jobs take. */
export function unreleasedRuns(record: readonly Run[], { candidates }: History): Run[] {
  const commits = new Set(candidates.map(({ commit }) => commit));
  return record.filter(({ candidate }) => commits.has(candidate));
}

/** Adds a run, and drops its job's runs from before the last release. */
export function withRun(record: readonly Run[], run: Run, history: History): Run[] {
  const unreleased = new Set(unreleasedRuns(record, history));
  return [...record.filter((one) => one.job !== run.job || unreleased.has(one)), run];
}

/**
 * Finds a job's latest failure, unless the job has passed after a fix. Without a fix, one failure outweighs any number
 * of passes, so that a flaky test cannot be rerun until it passes.
 */
export function openFailure(runs: readonly Run[], job: string): Run | undefined {
  const own = runs.filter((run) => run.job === job);
  const failure = own.findLast(({ result }) => result === "failed");
  return failure?.fix === own.at(-1)?.fix ? failure : undefined;
}

/** A job is pending until it has run on the newest candidate, and after its newest fix. */
export function statusOf(runs: readonly Run[], job: string, { candidates, fixes }: History): JobStatus {
  const latest = runs.findLast((run) => run.job === job);
  if (!latest || latest.candidate !== candidates.at(-1)?.commit || latest.fix !== fixes.get(job)) return "pending";
  return openFailure(runs, job) ? "failed" : "passed";
}

/** Divides each run's CPU time by that of its job's previous pass. Runs without such a pass are left out. */
export function cpuTimeRatios(runs: readonly Run[]): number[] {
  const passedCpuSeconds = new Map<string, number>();
  const ratios: number[] = [];
  for (const { job, result, cpus, seconds } of runs) {
    if (!cpus || !seconds) continue;
    const previous = passedCpuSeconds.get(job);
    if (previous) ratios.push(cpus * seconds / previous);
    if (result === "passed") passedCpuSeconds.set(job, cpus * seconds);
  }
  return ratios;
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
