/**
 * `deno task gate` and `deno task soak`: everything that must pass before a release.
 *
 * @module
 */
import { parseArgs } from "node:util";
import { messageOf } from "../../../base/mod.ts";
import { VERSION } from "../../../cli/mod.ts";
import { bundleProgram } from "../../../deploy/packaging/bundle.ts";
import { stagingFolder } from "../../../deploy/packaging/tools.ts";
import { describeForeignWork } from "../../bench/measure/quiet.ts";
import { print } from "../../kits/base/print.ts";
import { REPOSITORY_ROOT } from "../../kits/repository.ts";
import { interruptSignal } from "../runner/interrupt.ts";
import { execute } from "./execute.ts";
import { Gate } from "./gate.ts";
import { readCleanCommit, readHistory } from "./history.ts";
import { discoverJobs, type GateJob, matches, suiteOf } from "./jobs.ts";
import { readRecord, RECORD_FILE } from "./record.ts";

const EXIT = { passed: 0, failed: 1, error: 2, incomplete: 3 };
/** A timer holds at most 2^31 ms. */
const MAX_MINUTES = 7 * 24 * 60;

const USAGE = `Usage: deno task gate [NAME…] [options]
       deno task soak [NAME…] [options]

Runs the jobs that have no result for the current shipped code, or have been fixed since, and records them in
${RECORD_FILE}. NAME selects a job or a folder, such as cluster/backup. It needs root, .ci/install --gate, a clean
working tree and an idle machine.

  --minutes N      stop within N minutes; the next call resumes
  --again          also run the jobs that have a result, with new seeds
  --status         print the totals and the slowest jobs, and run nothing
  --list           print each job with its status, and run nothing
  --debug [ARG…]   run the jobs with further arguments, show their output, and record nothing

Exit code: ${EXIT.passed} if all passed, ${EXIT.failed} if one failed, ${EXIT.incomplete} if some are pending.`;

/** A folder selects only the jobs of the suite, whereas a job's full name selects it in either. */
async function selectJobs(suite: "gate" | "soak", names: readonly string[]): Promise<GateJob[]> {
  const jobs = (await discoverJobs()).filter((job) => suiteOf(job) === suite || names.includes(job.name));
  const unknown = names.find((name) => !jobs.some((job) => matches(job, name)));
  if (unknown !== undefined) throw new Error(`The ${suite} has no job "${unknown}": see deno task ${suite} --list`);
  return jobs.filter((job) => names.length === 0 || names.some((name) => matches(job, name)));
}

async function debug(gate: Gate, args: readonly string[]): Promise<number> {
  const signal = interruptSignal();
  await using folder = await stagingFolder();
  const shared = { bundle: await bundleProgram(folder.path), lane: "0/1", args, output: Deno.stdout.writable, signal };
  for (const job of gate.jobs) {
    const { result, details } = await execute(job, { ...shared, seed: gate.seedOf(job) });
    print([...details, `${result} ${job.name}`].join("\n"));
    if (result !== "passed") return result === "failed" ? EXIT.failed : EXIT.incomplete;
  }
  return EXIT.passed;
}

async function resume(gate: Gate, minutes: number): Promise<void> {
  if (!(minutes > 0 && minutes <= MAX_MINUTES)) throw new Error(`--minutes must be above 0 and at most ${MAX_MINUTES}`);
  const commit = await readCleanCommit(REPOSITORY_ROOT);
  if (commit === null) throw new Error("A result belongs to a commit: commit all changes, or use --debug");
  const foreignWork = await describeForeignWork();
  if (foreignWork !== null) throw new Error(`The machine is busy, so no job was started: ${foreignWork}`);

  const limitMs = Math.round(minutes * 60_000);
  const deadlineMs = performance.now() + limitMs;
  const signal = AbortSignal.any([interruptSignal(), AbortSignal.timeout(limitMs)]);

  print(`Candidate ${gate.candidate}: ${gate.progress()}`);
  await using folder = await stagingFolder();
  await gate.runPending({ bundle: await bundleProgram(folder.path), commit, deadlineMs, signal });
}

async function main(args: string[]): Promise<number> {
  const debugIndex = args.indexOf("--debug");
  const { values: options, positionals: names } = parseArgs({
    args: debugIndex < 0 ? args : args.slice(0, debugIndex),
    allowPositionals: true,
    options: {
      minutes: { type: "string" },
      again: { type: "boolean", default: false },
      soak: { type: "boolean" },
      status: { type: "boolean" },
      list: { type: "boolean" },
      help: { type: "boolean" },
    },
  });
  if (options.help) {
    print(USAGE);
    return EXIT.passed;
  }

  const jobs = await selectJobs(options.soak ? "soak" : "gate", names);
  const history = await readHistory(REPOSITORY_ROOT, VERSION);
  const gate = new Gate(jobs, history, await readRecord(REPOSITORY_ROOT), options);
  if (debugIndex >= 0) return await debug(gate, args.slice(debugIndex + 1));
  if (options.list) {
    for (const status of ["passed", "failed", "pending"] as const) {
      for (const job of gate.withStatus(status)) print(`${status.padEnd(8)} ${job.name}`);
    }
    return EXIT.passed;
  }

  if (!options.status) await resume(gate, Number(options.minutes ?? MAX_MINUTES));
  print(gate.summary());
  if (gate.withStatus("failed").length > 0) return EXIT.failed;
  return gate.withStatus("pending").length > 0 ? EXIT.incomplete : EXIT.passed;
}

try {
  // The timers of unexpired timeouts would keep the process alive.
  Deno.exit(await main(Deno.args));
} catch (error) {
  print(messageOf(error));
  Deno.exit(EXIT.error);
}
