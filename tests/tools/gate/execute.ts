/**
 * Executes one job of the gate in its sandbox.
 *
 * @module
 */
import { join } from "node:path";
import { pathExists } from "../../../base/mod.ts";
import { LANE_VARIABLE } from "../../kits/base/ports.ts";
import { BUNDLE_VARIABLE } from "../../kits/nodes/mod.ts";
import { REPOSITORY_ROOT } from "../../kits/repository.ts";
import { type TestCommand, testCommand } from "../runner/command.ts";
import { formatProblems, lacksProgram, type TestCase } from "../runner/report.ts";
import { type GateJob, mayUseContainerEngine, POSTGRES } from "./jobs.ts";
import { type Usage, UsageMeter } from "./usage.ts";

export interface Execution {
  /** The path of the bundle that nodes run. */
  readonly bundle: string;
  /** As in `0/2`. Each lane has its own ports. */
  readonly lane: string;
  readonly seed: number | null;
  /** Further arguments for the job. */
  readonly args: readonly string[];
  readonly output: WritableStream<Uint8Array>;
  readonly signal: AbortSignal;
}

export interface Outcome {
  /** `skipped`: a program was missing, so some or all of the job's tests did not run. */
  readonly result: "passed" | "failed" | "skipped" | "interrupted";
  /** What failed or is missing, and what to do about it. */
  readonly details: readonly string[];
  /** Absent if the job did not start. */
  readonly usage?: Usage;
}

/** Where `.ci/install --gate` installs the programs that Debian lacks. */
const TOOLS = Deno.env.get("GATE_TOOLS") ?? "/opt/pgraft-gate";
const INSTALL_HINT = "Install what is missing, as root: .ci/install --gate";
const JOB_TIMEOUT_MS = 90 * 60_000;
/** The time that a job with a longer fixed duration gets for its setup and final checks. */
const OVERTIME_MS = 30 * 60_000;
const MAX_FAILURE_CHARACTERS = 400;
/** How the programs of the gate begin the description of a failure. */
const FAILURE_START = /^(?:seed \d+: \w+:|.{0,12}\b(?:error:|\w*Error:|FAILED|Failed\b))/m;
/** `setsid` keeps Ctrl-C from the job, so that only the sandbox stops it. */
const SANDBOX = [
  ...["setsid", "unshare", "--pid", "--mount", "--ipc", "--fork", "--mount-proc", "--kill-child"],
  join(REPOSITORY_ROOT, "tests/tools/gate/sandbox.sh"),
];

function installationOf(version: number | "earlier-minor"): string {
  return join(TOOLS, `postgresql-${version}`);
}

function environmentOf(job: GateJob, directory: string, { bundle, lane }: Execution): Record<string, string> {
  return {
    TMPDIR: directory,
    PATH: `${Deno.env.get("PATH")}:${TOOLS}/bin`,
    NO_COLOR: "1",
    PGRAFT_POSTGRESQL_PUBLIC_SOCKET: "false",
    [BUNDLE_VARIABLE]: bundle,
    [LANE_VARIABLE]: lane,
    GATE_POSTGRES: job.postgres === null ? "" : installationOf(job.postgres),
    GATE_CONTAINERS: String(mayUseContainerEngine(job)),
    TEST_OLDEST_BIN_DIR: `${installationOf(POSTGRES.oldest)}/bin`,
    TEST_NEW_BIN_DIR: `${installationOf(POSTGRES.newest)}/bin`,
    TEST_EARLIER_MINOR_BIN_DIR: `${installationOf("earlier-minor")}/bin`,
  };
}

/** The arguments that give a job its seed, if it takes one. */
export function seedArgsOf({ work }: GateJob, seed: number | null): string[] {
  return work.kind === "program" && work.seedFlag !== null ? [`${work.seedFlag}=${seed}`] : [];
}

async function commandOf(job: GateJob, directory: string, { seed, args }: Execution): Promise<TestCommand> {
  const { work } = job;
  if (work.kind === "tests") return await testCommand(work.tests, directory, args);
  const argv = [Deno.execPath(), ...work.args, ...seedArgsOf(job, seed), ...args];
  return { argv, readCases: () => Promise.resolve([]) };
}

/** Runs a command in the sandbox until it exits or `signal` aborts. */
async function runSandboxed(
  argv: readonly string[],
  env: Record<string, string>,
  { output, signal }: Pick<Execution, "output" | "signal">,
): Promise<{ isSuccess: boolean; usage: Usage }> {
  const [command = "", ...args] = [...SANDBOX, ...argv];
  const child = new Deno.Command(command, { args, env, cwd: REPOSITORY_ROOT, stdin: "piped", stdout: "piped" }).spawn();
  using meter = new UsageMeter(child.pid);
  const copying = child.stdout.pipeTo(output, { preventClose: true });
  const aborted = new Promise((resolve) => signal.addEventListener("abort", resolve));
  if (!signal.aborted) await Promise.race([copying, aborted]);
  await child.stdin.close();
  await copying;
  return { isSuccess: (await child.status).success, usage: meter.usage };
}

/** The outcome of a job that ran to its end. */
export function judge({ work }: GateJob, isSuccess: boolean, cases: readonly TestCase[]): Outcome {
  const details = formatProblems(cases);
  if (!isSuccess && !lacksProgram(cases)) return { result: "failed", details };
  if (details.length > 0) return { result: "skipped", details: [...details, INSTALL_HINT] };
  if (work.kind === "tests" && cases.length === 0) return { result: "failed", details: ["No test ran"] };
  return { result: "passed", details };
}

/** Returns the first failure of a job as one line for the record, without the paths of this machine. */
export function firstFailure(details: readonly string[], log: string): string {
  const start = log.search(FAILURE_START);
  const fromLog = start < 0 ? log.trimEnd().split("\n").at(-1) ?? "" : log.slice(start);
  const text = details.find((detail) => !detail.startsWith("Skipped: ")) ?? fromLog;
  const [beforeStack = ""] = text.split(/\n\s*(?:at |return new |throw new |deno task )/, 1);
  return beforeStack
    .replaceAll(`${REPOSITORY_ROOT}/`, "")
    .replaceAll(/\/\S*\/pgraft-[\da-f]{8,}/g, "TMPDIR")
    .replaceAll(/\s+/g, " ")
    .trim()
    .slice(0, MAX_FAILURE_CHARACTERS);
}

export async function execute(job: GateJob, execution: Execution): Promise<Outcome> {
  if (job.postgres !== null && !await pathExists(`${installationOf(job.postgres)}/bin/postgres`)) {
    return { result: "skipped", details: [`PostgreSQL ${job.postgres} is not installed in ${TOOLS}`, INSTALL_HINT] };
  }
  const directory = await Deno.makeTempDir({ prefix: "pgraft-" });
  try {
    // It replaces /tmp, also for the nodes' user.
    await Deno.chmod(directory, 0o1777);
    const env = environmentOf(job, directory, execution);
    const trial = await runSandboxed(["true"], env, execution);
    if (!trial.isSuccess && !execution.signal.aborted) {
      return {
        result: "skipped",
        details: ["Cannot create namespaces: run as root, and a container with --privileged"],
      };
    }

    const command = await commandOf(job, directory, execution);
    const timeoutMs = Math.max(JOB_TIMEOUT_MS, job.expectedSeconds * 1000 + OVERTIME_MS);
    const timeout = AbortSignal.timeout(timeoutMs);
    const signal = AbortSignal.any([execution.signal, timeout]);
    const { isSuccess, usage } = await runSandboxed(command.argv, env, { output: execution.output, signal });
    if (execution.signal.aborted) return { result: "interrupted", details: [] };
    if (timeout.aborted) return { result: "failed", details: [`It timed out after ${timeoutMs / 60_000} min`], usage };
    return { ...judge(job, isSuccess, await command.readCases()), usage };
  } finally {
    await Deno.remove(directory, { recursive: true });
  }
}
