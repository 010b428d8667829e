/**
 * Runs the gate's pending jobs, records their results and reports progress.
 *
 * @module
 */
import { randomInt } from "node:crypto";
import { dirname, join } from "node:path";
import { formatTimeLeft, present } from "../../../base/mod.ts";
import { sampleBusyShare } from "../../bench/measure/quiet.ts";
import { print } from "../../kits/base/print.ts";
import { REPOSITORY_ROOT } from "../../kits/repository.ts";
import { execute, firstFailure, seedArgsOf } from "./execute.ts";
import { FIX_TRAILER, type History, readCleanCommit } from "./history.ts";
import { type GateJob, lockOf, priorityOf } from "./jobs.ts";
import {
  cpuTimeRatios,
  elapsedMs,
  type JobStatus,
  openFailure,
  type Run,
  statusOf,
  unreleasedRuns,
  withRun,
  writeRecord,
} from "./record.ts";
import { currentSlowdown, type Demand, estimateSeconds, nextJob } from "./schedule.ts";

export interface PassOptions {
  readonly bundle: string;
  /** The commit that is checked out. */
  readonly commit: string;
  /** By `performance.now()`. A job starts only if it is expected to finish before then. */
  readonly deadlineMs: number;
  readonly signal: AbortSignal;
}

export interface GateOptions {
  readonly again: boolean;
}

type QueuedJob = Demand & { readonly job: GateJob };

const CPUS = navigator.hardwareConcurrency;
/** How many jobs run at once, however little CPU time they use. */
const LANES = Number(Deno.env.get("TEST_LANES")) || 2 * CPUS;
/** The estimate until the record has a measurement. It is the median of the jobs that start nodes. */
const DEFAULT_CPUS = 0.7;
/** The interval between two starts. It lets the previous job's start show in the machine's CPU use. */
const SCHEDULE_INTERVAL_MS = 2000;
const LOG_DIRECTORY = "dist/gate";
const SLOWEST_JOBS = 10;
const MAX_SEED = 1_000_000_000;

/** A selection of jobs, and their results. */
export class Gate {
  readonly candidate: string;
  readonly #history: History;
  /** Aborts when the working tree is edited during the pass, since results would no longer belong to its commit. */
  readonly #treeChanged = new AbortController();
  #record: readonly Run[];
  /** The runs that decide the jobs' statuses. */
  readonly #runs: Run[];
  /** Every run, for the speed of the CPUs. The record drops a job's runs from before the last release. */
  readonly #measuredRuns: Run[];
  /** Orders the writes of jobs that end together. */
  #lastWrite: Promise<void> = Promise.resolve();

  /** With `again`, every job is pending, whatever the record says. */
  constructor(readonly jobs: readonly GateJob[], history: History, record: readonly Run[], { again }: GateOptions) {
    this.candidate = present(history.candidates.at(-1), "a change to shipped code since the last release").commit;
    this.#history = history;
    this.#record = record;
    this.#measuredRuns = [...record];
    this.#runs = again ? [] : unreleasedRuns(record, history);
  }

  withStatus(status: JobStatus): GateJob[] {
    return this.jobs.filter(({ name }) => statusOf(this.#runs, name, this.#history) === status);
  }

  /** A job keeps its seed while it fails, so that no fix can avoid it. Otherwise it gets a new one. */
  seedOf({ name, work }: GateJob): number | null {
    if (work.kind === "tests" || work.seedFlag === null) return null;
    return openFailure(this.#runs, name)?.seed ?? randomInt(1, MAX_SEED);
  }

  async runPending(options: PassOptions): Promise<void> {
    // An error of the gate itself, such as a full disk, stops the other jobs before it is thrown.
    const broken = new AbortController();
    const signal = AbortSignal.any([options.signal, this.#treeChanged.signal, broken.signal]);
    const queue = new Set(this.#queue());
    const freeLanes = Array.from({ length: LANES }, (_, lane) => `${lane}/${LANES}`);
    const running = new Map<QueuedJob, Promise<void>>();
    while (!signal.aborted) {
      const busy = await sampleBusyShare(SCHEDULE_INTERVAL_MS);
      const seconds = (options.deadlineMs - performance.now()) / 1000;
      const slowdown = currentSlowdown(cpuTimeRatios(this.#measuredRuns));
      const next = nextJob([...queue], [...running.keys()], { cpus: CPUS, busy, slowdown, seconds });
      if (signal.aborted || (!next && running.size === 0)) break;
      const lane = next && freeLanes.shift();
      if (!next || !lane) continue;

      queue.delete(next);
      const finished = this.#run(next.job, lane, { ...options, signal }).then(() => {
        running.delete(next);
        freeLanes.push(lane);
      }, (error) => broken.abort(error));
      running.set(next, finished);
    }
    await Promise.all(running.values());
    broken.signal.throwIfAborted();
  }

  /** The slowest jobs, the failures and the totals. */
  summary(): string {
    const current = this.#runs.filter(({ candidate }) => candidate === this.candidate);
    const runs = this.jobs.flatMap(({ name }) => current.findLast(({ job }) => job === name) ?? []);
    const failures = this.withStatus("failed").flatMap(({ name }) => openFailure(this.#runs, name) ?? []);
    const slowest = runs.toSorted((a, b) => b.seconds - a.seconds).slice(0, SLOWEST_JOBS);
    const totalSeconds = runs.reduce((sum, run) => sum + run.seconds, 0);
    const elapsed = formatTimeLeft(elapsedMs(runs));
    return [
      ...slowest.map((run) => `${String(run.seconds).padStart(6)} s  ${run.job}`),
      `${String(totalSeconds).padStart(6)} s  total of all completed jobs, in ${elapsed} of elapsed time`,
      ...failures.map(({ job, failure }) => `Failed: ${job}\n  ${failure}`),
      `Candidate ${this.candidate}: ${this.progress()}`,
    ].join("\n");
  }

  progress(): string {
    const pending = this.#queue();
    const counts = `${this.withStatus("passed").length} passed, ${this.withStatus("failed").length} failed`;
    if (pending.length === 0) return counts;
    const leftMs = 1000 * estimateSeconds(pending, CPUS, LANES);
    return `${counts}, ${pending.length} pending, about ${formatTimeLeft(leftMs)} left`;
  }

  /** The pending jobs: those that failed last time, then the chain that shares the container engine, then the longest. */
  #queue(): QueuedJob[] {
    const lastRuns = new Map(this.#record.map((run) => [run.job, run]));
    const rankOf = ({ job, lock }: QueuedJob): number => {
      if (lastRuns.get(job.name)?.result === "failed") return 0;
      return lock === "containers" ? 1 : 2;
    };
    return this.withStatus("pending").map((job): QueuedJob => {
      const last = lastRuns.get(job.name);
      // A failure may have ended early.
      const seconds = last?.result === "passed" ? last.seconds : Math.max(last?.seconds ?? 0, job.expectedSeconds);
      return { job, seconds, cpus: last?.cpus ?? DEFAULT_CPUS, lock: lockOf(job), priority: priorityOf(job) };
    }).sort((a, b) => rankOf(a) - rankOf(b) || b.seconds - a.seconds);
  }

  async #run(job: GateJob, lane: string, { bundle, commit, signal }: PassOptions): Promise<void> {
    const { name } = job;
    const logPath = join(LOG_DIRECTORY, `${name}.log`);
    const output = await createLog(join(REPOSITORY_ROOT, logPath));
    const started = new Date().toISOString();
    const startMs = performance.now();
    const seed = this.seedOf(job);
    const seedArgs = seedArgsOf(job, seed);

    print(["started ", name, ...seedArgs].join(" "));
    const { result, details, usage } = await execute(job, { bundle, lane, seed, args: [], output, signal });
    const seconds = Math.round((performance.now() - startMs) / 1000);

    if (await readCleanCommit(REPOSITORY_ROOT) !== commit) {
      print(`The working tree has changed, so ${name} is not recorded: run the gate in a separate worktree`);
      return this.#treeChanged.abort();
    }
    if (usage && (result === "passed" || result === "failed")) {
      const log = await Deno.readTextFile(join(REPOSITORY_ROOT, logPath));
      const failure = result === "failed" ? firstFailure(details, log) : undefined;
      const source = { commit, candidate: this.candidate, fix: this.#history.fixes.get(name) };
      await this.#save({ job: name, result, failure, seconds, ...usage, seed, started, ...source });
    }

    print([`${result.padEnd(8)} ${name} (${seconds} s); ${this.progress()}`, ...details].join("\n"));
    if (result !== "failed") return;
    print(`Its output is in ${logPath}. To repeat it: deno task gate ${[name, "--debug", ...seedArgs].join(" ")}`);
    print(`End the message of its fix with: ${FIX_TRAILER}: ${name}`);
  }

  #save(run: Run): Promise<void> {
    this.#measuredRuns.push(run);
    this.#runs.push(run);
    this.#record = withRun(this.#record, run, this.#history);
    this.#lastWrite = this.#lastWrite.then(() => writeRecord(REPOSITORY_ROOT, this.#record));
    return this.#lastWrite;
  }
}

/** A file's own `writable` buffers its output, which would hide the progress of a job that hangs. */
async function createLog(path: string): Promise<WritableStream<Uint8Array>> {
  await Deno.mkdir(dirname(path), { recursive: true });
  await Deno.writeTextFile(path, "");
  return new WritableStream({ write: (chunk) => Deno.writeFile(path, chunk, { append: true }) });
}
