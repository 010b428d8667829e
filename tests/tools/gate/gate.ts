/**
 * Schedules the gate's jobs, records their results and reports progress.
 *
 * @module
 */
import { createHash } from "node:crypto";
import { dirname, join } from "node:path";
import { formatTimeLeft } from "../../../base/mod.ts";
import { print } from "../../kits/base/print.ts";
import { REPOSITORY_ROOT } from "../../kits/repository.ts";
import { execute } from "./execute.ts";
import { hashSources } from "./hash.ts";
import { type GateJob, isExclusive } from "./jobs.ts";
import { appendRun, type JobStatus, lastCompletedRun, type Run, statusOf } from "./record.ts";

export interface PassOptions {
  readonly bundle: string;
  /** By `performance.now()`. A job starts only if it is expected to finish before then. */
  readonly deadlineMs: number;
  readonly signal: AbortSignal;
}

/** How many jobs that are not exclusive run at once. */
const LANES = Number(Deno.env.get("TEST_LANES")) || 2;
const LOG_DIRECTORY = "dist/gate";
const LOAD_SAMPLE_MS = 5000;
const SLOWEST_JOBS = 10;
const MAX_SEED = 1_000_000_000;

/** A selection of jobs, and their results for one hash. */
export class Gate {
  /** Aborts when a file is edited during the pass, since results would no longer belong to the hash. */
  readonly #sourcesChanged = new AbortController();

  constructor(readonly jobs: readonly GateJob[], readonly hash: string, private readonly record: Run[]) {}

  withStatus(status: JobStatus): GateJob[] {
    return this.jobs.filter((job) => statusOf(this.record, this.hash, job.name) === status);
  }

  /** Seeds derive from the hash: each change tries new ones, and a rerun cannot avoid one that fails. */
  seedOf({ name, work }: GateJob): number | null {
    if (work.kind === "tests" || work.seedFlag === null) return null;
    return 1 + createHash("sha256").update(this.hash + name).digest().readUInt32BE() % MAX_SEED;
  }

  /** Runs the pending jobs. Those that failed last time come first, then those that have waited longest. */
  async runPending(options: PassOptions): Promise<void> {
    const signal = AbortSignal.any([options.signal, this.#sourcesChanged.signal]);
    const lastRun = (job: GateJob): Run | undefined => lastCompletedRun(this.record, job.name);
    const pending = this.withStatus("pending")
      .toSorted((a, b) => (lastRun(a)?.started ?? "").localeCompare(lastRun(b)?.started ?? ""));
    const { failed = [], others = [] } = Object.groupBy(
      pending,
      (job) => lastRun(job)?.result === "failed" ? "failed" : "others",
    );
    for (const jobs of [failed, others]) {
      await this.#runInLanes(jobs.filter((job) => !isExclusive(job)), LANES, { ...options, signal });
      await this.#runInLanes(jobs.filter(isExclusive), 1, { ...options, signal });
    }
  }

  /** The slowest jobs, the failures and the totals. */
  summary(): string {
    const current = this.record.filter((run) => run.hash === this.hash);
    const runs = this.jobs.flatMap((job) => lastCompletedRun(current, job.name) ?? []);
    const slowest = runs.toSorted((a, b) => b.seconds - a.seconds).slice(0, SLOWEST_JOBS);
    const totalSeconds = runs.reduce((sum, run) => sum + run.seconds, 0);
    return [
      ...slowest.map((run) => `${String(run.seconds).padStart(6)} s  ${run.job}`),
      `${String(totalSeconds).padStart(6)} s  total of all completed jobs`,
      ...this.withStatus("failed").map((job) => `Failed: ${job.name}`),
      `Gate ${this.hash}: ${this.progress()}`,
    ].join("\n");
  }

  progress(): string {
    const pending = this.withStatus("pending");
    const counts = `${this.withStatus("passed").length} passed, ${this.withStatus("failed").length} failed`;
    if (pending.length === 0) return counts;
    const leftMs = pending.reduce((sum, job) => sum + this.#expectedMs(job) / (isExclusive(job) ? 1 : LANES), 0);
    return `${counts}, ${pending.length} pending, about ${formatTimeLeft(leftMs)} left`;
  }

  #expectedMs(job: GateJob): number {
    const passed = this.record.findLast((run) => run.job === job.name && run.result === "passed");
    return 1000 * (passed?.seconds ?? job.expectedSeconds);
  }

  async #runInLanes(jobs: readonly GateJob[], lanes: number, options: PassOptions): Promise<void> {
    const queue = jobs.values();
    await Promise.all(Array.from({ length: lanes }, async (_, lane) => {
      for (const job of queue) {
        const fits = performance.now() + this.#expectedMs(job) <= options.deadlineMs;
        if (fits && !options.signal.aborted) await this.#run(job, `${lane}/${lanes}`, options);
      }
    }));
  }

  async #run(job: GateJob, lane: string, { bundle, signal }: PassOptions): Promise<void> {
    const logPath = join(LOG_DIRECTORY, `${job.name}.log`);
    const output = await createLog(join(REPOSITORY_ROOT, logPath));
    using load = sampleLoad();
    const started = new Date().toISOString();
    const startMs = performance.now();
    const seed = this.seedOf(job);

    print(`started  ${job.name}`);
    const { result, details } = await execute(job, { bundle, lane, seed, args: [], output, signal });
    const seconds = Math.round((performance.now() - startMs) / 1000);

    if (await hashSources(REPOSITORY_ROOT) !== this.hash) {
      print(`The sources changed while ${job.name} ran, so it is not recorded: run the gate in a separate worktree`);
      return this.#sourcesChanged.abort();
    }
    const run: Run = { hash: this.hash, job: job.name, result, seed, seconds, load: load.mean(), started };
    await appendRun(REPOSITORY_ROOT, run);
    this.record.push(run);

    print([`${result.padEnd(8)} ${job.name} (${seconds} s); ${this.progress()}`, ...details].join("\n"));
    if (result === "failed") print(`Its output is in ${logPath}. To repeat it: deno task gate ${job.name} --debug`);
  }
}

/** A file's own `writable` buffers its output, which would hide the progress of a job that hangs. */
async function createLog(path: string): Promise<WritableStream<Uint8Array>> {
  await Deno.mkdir(dirname(path), { recursive: true });
  await Deno.writeTextFile(path, "");
  return new WritableStream({ write: (chunk) => Deno.writeFile(path, chunk, { append: true }) });
}

function sampleLoad(): Disposable & { mean(): number } {
  const read = (): number => Deno.loadavg()[0] ?? 0;
  const samples = [read()];
  const timer = setInterval(() => samples.push(read()), LOAD_SAMPLE_MS);
  return {
    mean: () => Number((samples.reduce((sum, load) => sum + load) / samples.length).toFixed(1)),
    [Symbol.dispose]: () => clearInterval(timer),
  };
}
