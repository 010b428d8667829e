import { tmpdir } from "node:os";
import { join } from "node:path";
import { bundleProgram } from "../../../deploy/packaging/bundle.ts";
import { InstanceError } from "../../../pg/instance/mod.ts";
import { findSharedPostgres } from "../../../server/postgres/binaries.ts";
import { LANE_VARIABLE } from "../../kits/base/ports.ts";
import { print } from "../../kits/base/print.ts";
import { BUNDLE_VARIABLE } from "../../kits/nodes/mod.ts";
import { endAllIn } from "../../kits/postgres/cluster.ts";
import { TEMPLATES_VARIABLE } from "../../kits/postgres/installation.ts";
import { pidsInDirectory } from "../../kits/postgres/mod.ts";
import { noteSharedMemory } from "../../kits/postgres/shared_memory.ts";
import { REPOSITORY_ROOT } from "../../kits/repository.ts";
import { testCommand } from "./command.ts";
import { EXIT_INTERRUPTED, interruptSignal } from "./interrupt.ts";
import type { TestJob } from "./jobs.ts";
import { EXCLUSIVE_TESTS } from "./levels.ts";
import { findMemory } from "./memory.ts";
import { formatProblems, formatSlowest, formatTotals, type TestCase } from "./report.ts";

export interface RunOptions {
  /** How many jobs run at once. With one, their output is shown as it comes; otherwise only that of a failure. */
  readonly lanes: number;
  /** Further arguments for `deno test`. */
  readonly args: readonly string[];
  /** Whether to list the slowest tests. */
  readonly showsSlowest: boolean;
  /** `fast` keeps data in memory and copies the result of initdb. The tests that only the gate runs need `real`. */
  readonly storage: "fast" | "real";
}

/** Lets the clusters go first. At the lowest priority, servers would miss their deadlines. */
const LOW_PRIORITY = ["nice", "-n", "5"];
const NOTE_INTERVAL_MS = 1000;
const JOB_TIMEOUT_MS = { fast: 20 * 60_000, real: 90 * 60_000 };

/** Runs jobs, shows their progress, and ends with a line of totals. Returns the exit code. */
export async function runJobs(jobs: readonly TestJob[], options: RunOptions): Promise<number> {
  await using stack = new AsyncDisposableStack();
  const interrupt = interruptSignal();
  const memory = options.storage === "fast" ? await findMemory() : null;
  const directory = await Deno.makeTempDir({ prefix: "pgraft-", dir: memory ?? tmpdir() });
  stack.defer(async () => {
    await endAllIn(directory);
    await Deno.remove(directory, { recursive: true });
  });
  // Nodes kill servers too, so the tests can't note all of their shared memory.
  const seen = new Set<number>();
  stack.adopt(
    setInterval(() => {
      const started = pidsInDirectory(directory).filter((pid) => !seen.has(pid));
      for (const pid of started) seen.add(pid);
      noteSharedMemory(started);
    }, NOTE_INTERVAL_MS),
    clearInterval,
  );
  // It takes the place of /tmp, also for the nodes' user.
  await Deno.chmod(directory, 0o1777);
  const env: Record<string, string> & { TMPDIR: string } = {
    TMPDIR: directory,
    PGRAFT_POSTGRESQL_PUBLIC_SOCKET: "false",
  };
  const kinds = new Set(jobs.map((job) => job.kind));
  if (options.storage === "fast") env[TEMPLATES_VARIABLE] = directory;
  if (kinds.has("cluster") || kinds.has("postgres")) env.PATH = await pathWithPostgres(directory);
  if (kinds.has("cluster")) env[BUNDLE_VARIABLE] = await bundleProgram(join(directory, "bundle"));

  const cases: TestCase[] = [];
  let done = 0;
  const runLane = async (queue: Iterable<TestJob>, lane: number): Promise<void> => {
    for (const job of queue) {
      if (interrupt.aborted) return;
      const startMs = performance.now();
      const own = await runJob(job, { ...env, [LANE_VARIABLE]: `${lane}/${options.lanes}` }, options, interrupt);
      cases.push(...own);
      const seconds = Math.round((performance.now() - startMs) / 1000);
      print(`[${++done}/${jobs.length}] ${job.name}: ${formatTotals(own)} (${seconds} s)`);
    }
  };

  print(`Running ${jobs.length} groups of tests, ${options.lanes} at a time`);
  await runLane(jobs.filter(isExclusive), 0);
  const sharedQueue = jobs.filter((job) => !isExclusive(job)).values();
  await Promise.all(Array.from({ length: options.lanes }, (_, lane) => runLane(sharedQueue, lane)));
  if (interrupt.aborted) return EXIT_INTERRUPTED;
  return conclude(cases, options);
}

function isExclusive({ files }: TestJob): boolean {
  return files.some((file) => EXCLUSIVE_TESTS.includes(file));
}

function conclude(cases: readonly TestCase[], { showsSlowest }: RunOptions): number {
  const has = (wanted: TestCase["outcome"]): boolean => cases.some(({ outcome }) => outcome === wanted);
  const isSkipFailure = has("skipped") && ["true", "1"].includes(Deno.env.get("CI") ?? "");
  print([
    "",
    ...showsSlowest ? formatSlowest(cases) : [],
    ...formatProblems(cases),
    ...isSkipFailure ? ["Skipped tests are failures where CI is set"] : [],
    ...cases.length === 0 ? ["No test ran"] : [],
    formatTotals(cases),
  ].join("\n"));
  return has("failed") || isSkipFailure || cases.length === 0 ? 1 : 0;
}

async function runJob(
  job: TestJob,
  env: Readonly<Record<string, string>> & { readonly TMPDIR: string },
  options: RunOptions,
  interrupt: AbortSignal,
): Promise<TestCase[]> {
  const { lanes, args, storage } = options;
  const jobTimeoutMs = JOB_TIMEOUT_MS[storage];
  const { argv, readCases } = await testCommand(job, env.TMPDIR, args);
  const launcher = job.kind === "cluster" ? ["setsid"] : LOW_PRIORITY;
  const [command = "", ...words] = [...launcher, ...argv];
  const timeout = AbortSignal.timeout(jobTimeoutMs);
  const output = lanes === 1 ? "inherit" : "piped";
  const result = await new Deno.Command(command, {
    args: words,
    cwd: REPOSITORY_ROOT,
    env,
    stdin: "null",
    stdout: output,
    stderr: output,
    signal: AbortSignal.any([interrupt, timeout]),
  }).output();
  if (!result.success && output === "piped" && !interrupt.aborted) {
    print(new TextDecoder().decode(result.stdout) + new TextDecoder().decode(result.stderr));
  }
  const cases = await readCases();
  if (result.success || cases.some(({ outcome }) => outcome === "failed")) {
    return cases;
  }
  // A file that can't be loaded, or a process that dies, is in no report.
  const error = timeout.aborted
    ? `It did not end within ${jobTimeoutMs / 1000} s`
    : `deno test ended with code ${result.code}; its output is above`;
  return [...cases, {
    file: job.name,
    name: job.name,
    outcome: "failed",
    seconds: 0,
    error,
    command: job.kind === "cluster" ? `deno task test ${job.files.join(" ")}` : "",
  }];
}

/** If PostgreSQL comes from npm, appends it to PATH, so that installed programs take precedence. */
async function pathWithPostgres(directory: string): Promise<string> {
  const path = Deno.env.get("PATH") ?? "";
  try {
    const found = await findSharedPostgres({ major: null, directory, onProgress: print });
    return found.isFromNpm ? `${path}:${found.binDir}` : path;
  } catch (error) {
    // Most tests do not need PostgreSQL. The others report that it is missing.
    if (error instanceof InstanceError) return path;
    throw error;
  }
}
