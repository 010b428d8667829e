import { join } from "node:path";
import { pathToFileURL } from "node:url";
import { readTextFileIfExists } from "../../../base/mod.ts";
import { nodeAccount } from "../../../cli/lab/cluster.ts";
import { bundleProgram } from "../../../deploy/packaging/bundle.ts";
import { InstanceError } from "../../../pg/instance/mod.ts";
import { findSharedPostgres } from "../../../server/ha/postgres/binaries.ts";
import { LANE_VARIABLE } from "../../kits/base/ports.ts";
import { LONG_VARIABLE } from "../../kits/long.ts";
import { BUNDLE_VARIABLE } from "../../kits/nodes/mod.ts";
import { endAllIn } from "../../kits/postgres/cluster.ts";
import { TEMPLATES_VARIABLE } from "../../kits/postgres/installation.ts";
import { pidsInDirectory } from "../../kits/postgres/mod.ts";
import { noteSharedMemory } from "../../kits/postgres/shared_memory.ts";
import { REPOSITORY_ROOT } from "../../kits/repository.ts";
import type { Job } from "./groups.ts";
import { findMemory } from "./memory.ts";
import { commandFor, formatProblems, formatSlowest, formatTotals, readReport, type TestCase } from "./report.ts";

export interface RunOptions {
  /** How many jobs run at once. With one, their output is shown as it comes; otherwise only that of a failure. */
  readonly lanes: number;
  /** Further arguments for `deno test`. */
  readonly args: readonly string[];
  /** Whether to list the slowest tests. */
  readonly showsSlowest: boolean;
  /** Whether all steps run, on a real disk and after a real initdb. */
  readonly isLong: boolean;
  /** A job that takes longer is killed, and fails. */
  readonly jobTimeoutMs: number;
}

/** Lets the clusters go first. At the lowest priority, servers would miss their deadlines. */
const LOW_PRIORITY = ["nice", "-n", "5"];
const NOTE_INTERVAL_MS = 1000;
const EXIT_INTERRUPTED = 130;

/** Runs jobs, shows their progress, and ends with a line of totals. Returns the exit code. */
export async function runJobs(jobs: readonly Job[], options: RunOptions): Promise<number> {
  await using stack = new AsyncDisposableStack();
  const interrupt = new AbortController();
  for (const signal of ["SIGINT", "SIGTERM"] as const) {
    const abort = (): void => interrupt.abort();
    Deno.addSignalListener(signal, abort);
    stack.defer(() => Deno.removeSignalListener(signal, abort));
  }
  const memory = options.isLong ? null : await findMemory();
  const directory = await Deno.makeTempDir({ prefix: "pgraft-", ...memory === null ? {} : { dir: memory } });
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
  const env = {
    TMPDIR: directory,
    ...options.isLong ? { [LONG_VARIABLE]: "1" } : { [TEMPLATES_VARIABLE]: directory },
    PGRAFT_POSTGRESQL_PUBLIC_SOCKET: "false",
    ...jobs.some(({ needsPostgres }) => needsPostgres) && { PATH: await pathWithPostgres(directory) },
    ...jobs.some(({ kind }) => kind === "cluster") &&
      { [BUNDLE_VARIABLE]: await bundleProgram(join(directory, "bundle")) },
  };

  const cases: TestCase[] = [];
  const queue = jobs[Symbol.iterator]();
  let done = 0;
  print(`Running ${jobs.length} groups of tests, ${options.lanes} at a time`);
  await Promise.all(Array.from({ length: options.lanes }, async (_, lane) => {
    for (const job of queue) {
      if (interrupt.signal.aborted) return;
      const startMs = performance.now();
      const own = await runJob(job, { ...env, [LANE_VARIABLE]: `${lane}/${options.lanes}` }, options, interrupt.signal);
      cases.push(...own);
      const seconds = Math.round((performance.now() - startMs) / 1000);
      print(`[${++done}/${jobs.length}] ${job.name}: ${formatTotals(own)} (${seconds} s)`);
    }
  }));
  if (interrupt.signal.aborted) return EXIT_INTERRUPTED;
  return conclude(cases, options);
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
  job: Job,
  env: Readonly<Record<string, string>> & { readonly TMPDIR: string },
  options: RunOptions,
  interrupt: AbortSignal,
): Promise<TestCase[]> {
  const { lanes, args, jobTimeoutMs } = options;
  const stem = join(env.TMPDIR, crypto.randomUUID());
  const [command = "", ...words] = [
    ...job.kind === "cluster" ? ["setsid"] : LOW_PRIORITY,
    ...job.kind === "server" ? asNodeUser() : [],
    ...[Deno.execPath(), "test", "-A", "--no-check", "--config=deno.json", `--junit-path=${stem}.xml`, ...args],
    ...job.kind === "examples"
      ? ["--doc", ...job.files]
      : job.kind === "cluster"
      ? job.files
      : [await joinTests(`${stem}.ts`, job.files)],
  ];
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
  const ownFile = job.kind === "cluster" ? job.name : null;
  const cases = readReport(await readTextFileIfExists(`${stem}.xml`) ?? "", ownFile, options.isLong);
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
    command: commandFor(ownFile ?? "", options.isLong),
  }];
}

/** PostgreSQL refuses to run as root. In a user namespace, root's process appears as an ordinary user. */
function asNodeUser(): string[] {
  const user = nodeAccount();
  return user === null ? [] : ["unshare", "--user", `--map-user=${user.uid}`, `--map-group=${user.gid}`];
}

/** Writes a module that imports the test files. Loading their shared imports only once saves minutes. */
async function joinTests(path: string, files: readonly string[]): Promise<string> {
  const lines = files.map((file) => `import ${JSON.stringify(pathToFileURL(join(REPOSITORY_ROOT, file)).href)};\n`);
  await Deno.writeTextFile(path, lines.join(""));
  return path;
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

function print(text: string): void {
  const bytes = new TextEncoder().encode(`${text}\n`);
  for (let at = 0; at < bytes.length;) {
    at += Deno.stdout.writeSync(bytes.subarray(at));
  }
}
