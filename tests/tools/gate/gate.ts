/**
 * Runs the gate's pending jobs, records their results and reports progress.
 *
 * @module
 */
import { createHash } from "node:crypto";
import { dirname, join } from "node:path";
import { formatTimeLeft } from "../../../base/mod.ts";
import { sampleBusyShare } from "../../bench/measure/quiet.ts";
import { print } from "../../kits/base/print.ts";
import { REPOSITORY_ROOT } from "../../kits/repository.ts";
import { execute, firstFailure } from "./execute.ts";
import { type GateJob, lockOf, priorityOf } from "./jobs.ts";
import { decidingRun, elapsedMs, type Inputs, type JobStatus, type Run, withRun, writeRecord } from "./record.ts";
import { type Demand, estimateSeconds, nextJob } from "./schedule.ts";
import { readWorkingTree, Sources } from "./sources.ts";

export interface PassOptions {
  readonly bundle: string;
  /** By `performance.now()`. A job starts only if it is expected to finish before then. */
  readonly deadlineMs: number;
  readonly signal: AbortSignal;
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

/** Seeds derive from the product: each change to it tries new ones, and no edit of a test avoids one that fails. */
export function seedOf({ name, work }: GateJob, product: string): number | null {
  if (work.kind === "tests" || work.seedFlag === null) return null;
  return 1 + createHash("sha256").update(product + name).digest().readUInt32BE() % MAX_SEED;
}

/** A selection of jobs, and their results for one state of the sources. */
export class Gate {
  readonly product: string;
  readonly #inputs: ReadonlyMap<GateJob, Inputs>;
  /** Aborts when the product is edited during the pass, since results would no longer belong to it. */
  readonly #productChanged = new AbortController();
  #record: readonly Run[];
  /** Orders the writes of jobs that end together. */
  #lastWrite: Promise<void> = Promise.resolve();

  constructor(readonly jobs: readonly GateJob[], sources: Sources, record: readonly Run[]) {
    this.product = sources.product;
    this.#inputs = new Map(jobs.map((job) => [job, sources.inputsOf(job)]));
    this.#record = record;
  }

  withStatus(status: JobStatus): GateJob[] {
    return this.jobs.filter((job) => (this.#decidingRun(job)?.result ?? "pending") === status);
  }

  async runPending(options: PassOptions): Promise<void> {
    // An error of the gate itself, such as a full disk, stops the other jobs before it is thrown.
    const broken = new AbortController();
    const signal = AbortSignal.any([options.signal, this.#productChanged.signal, broken.signal]);
    const queue = new Set(this.#queue());
    const freeLanes = Array.from({ length: LANES }, (_, lane) => `${lane}/${LANES}`);
    const running = new Map<QueuedJob, Promise<void>>();
    while (!signal.aborted) {
      const busy = await sampleBusyShare(SCHEDULE_INTERVAL_MS);
      const seconds = (options.deadlineMs - performance.now()) / 1000;
      const next = nextJob([...queue], [...running.keys()], { cpus: CPUS, busy, seconds });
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
    const runs = this.jobs.flatMap((job) => this.#decidingRun(job) ?? []);
    const slowest = runs.toSorted((a, b) => b.seconds - a.seconds).slice(0, SLOWEST_JOBS);
    const totalSeconds = runs.reduce((sum, run) => sum + run.seconds, 0);
    const elapsed = formatTimeLeft(elapsedMs(runs));
    return [
      ...slowest.map((run) => `${String(run.seconds).padStart(6)} s  ${run.job}`),
      `${String(totalSeconds).padStart(6)} s  total of all completed jobs, in ${elapsed} of elapsed time`,
      ...runs.filter(({ result }) => result === "failed").map(({ job, failure }) => `Failed: ${job}\n  ${failure}`),
      `Product ${this.product}: ${this.progress()}`,
    ].join("\n");
  }

  progress(): string {
    const pending = this.#queue();
    const counts = `${this.withStatus("passed").length} passed, ${this.withStatus("failed").length} failed`;
    if (pending.length === 0) return counts;
    const leftMs = 1000 * estimateSeconds(pending, CPUS, LANES);
    return `${counts}, ${pending.length} pending, about ${formatTimeLeft(leftMs)} left`;
  }

  #decidingRun(job: GateJob): Run | undefined {
    const inputs = this.#inputs.get(job);
    return inputs && decidingRun(this.#record, job.name, inputs);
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

  async #run(job: GateJob, lane: string, { bundle, signal }: PassOptions): Promise<void> {
    const logPath = join(LOG_DIRECTORY, `${job.name}.log`);
    const output = await createLog(join(REPOSITORY_ROOT, logPath));
    const started = new Date().toISOString();
    const startMs = performance.now();
    const seed = seedOf(job, this.product);

    print(`started  ${job.name}`);
    const outcome = await execute(job, { bundle, lane, seed, args: [], output, signal });
    const seconds = Math.round((performance.now() - startMs) / 1000);

    const { result, details, usage } = outcome;
    const inputs = await this.#unchangedInputs(job);
    if (inputs === null) return;
    if (usage && (result === "passed" || result === "failed")) {
      const log = await Deno.readTextFile(join(REPOSITORY_ROOT, logPath));
      const failure = result === "failed" ? firstFailure(details, log) : undefined;
      await this.#save({ job: job.name, result, failure, seconds, ...usage, seed, started, ...inputs });
    }

    print([`${result.padEnd(8)} ${job.name} (${seconds} s); ${this.progress()}`, ...details].join("\n"));
    if (result === "failed") print(`Its output is in ${logPath}. To repeat it: deno task gate ${job.name} --debug`);
  }

  /** Returns a job's inputs; null if they were edited since the start of the pass. */
  async #unchangedInputs(job: GateJob): Promise<Inputs | null> {
    const inputs = this.#inputs.get(job);
    const { product, files } = new Sources(await readWorkingTree(REPOSITORY_ROOT)).inputsOf(job);
    if (inputs?.product === product && inputs.files === files) return inputs;

    print(`The sources of ${job.name} have changed, so it is not recorded: run the gate in a separate worktree`);
    if (product !== this.product) this.#productChanged.abort();
    return null;
  }

  #save(run: Run): Promise<void> {
    this.#record = withRun(this.#record, run);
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
