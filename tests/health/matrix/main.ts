/**
 * Runs the network fault matrix, or a part of it. The gate runs this as the jobs `health/matrix/N`.
 *
 * @module
 */
import { join } from "node:path";
import { parseArgs } from "node:util";
import { messageOf } from "../../../base/mod.ts";
import { print } from "../../kits/base/print.ts";
import { REPOSITORY_ROOT } from "../../kits/repository.ts";
import { enterPrivateNetwork, hasPrivateNetwork } from "../../stand/system.ts";
import { Deployment } from "../deployment.ts";
import { enumerateFaults, type Fault, nameOf } from "./cases.ts";
import { describeExpectation, expectationOf } from "./model.ts";
import { appendResult, formatResult, readResults, type Result } from "./results.ts";
import { type Report, runTrial, Writes } from "./trial.ts";
import { describeObservation, findViolations } from "./verdict.ts";

const MAX_ERROR_LENGTH = 300;

interface Outcome extends Omit<Result, "case" | "run" | "load"> {
  /** Whether the cluster has recovered with all its rows. */
  readonly isClusterUsable: boolean;
}

/** Names select cases or their folders, and replace the shard. */
function selectFaults(names: readonly string[], shard: string): Fault[] {
  const faults = enumerateFaults();
  const matches = (fault: Fault, name: string): boolean => `${nameOf(fault)}/`.startsWith(`${name}/`);
  const unknown = names.find((name) => !faults.some((fault) => matches(fault, name)));
  if (unknown !== undefined) throw new Error(`The matrix has no case "${unknown}": see --list`);
  if (names.length > 0) return faults.filter((fault) => names.some((name) => matches(fault, name)));

  const [number = 0, count = 0] = shard.split("/").map(Number);
  if (!(number >= 1 && number <= count)) throw new Error("--shard must be as in 2/6");
  // Dropping all packets takes longer to recover from, so each shard gets both kinds.
  const byKind = faults.toSorted((a, b) => b.drops.localeCompare(a.drops));
  return byKind.filter((_, index) => index % count === number - 1);
}

function oneLine(text: string): string {
  return text.replaceAll(/\s+/g, " ").slice(0, MAX_ERROR_LENGTH);
}

async function judge(deployment: Deployment, writes: Writes, fault: Fault, report: Report): Promise<Outcome> {
  const expected = expectationOf(fault);
  report(`Expected: ${describeExpectation(expected)}`);
  try {
    const { observed, errors } = await runTrial(deployment, writes, fault, report);
    const violations = [...findViolations(expected, observed), ...errors.map(oneLine)];
    const verdict = violations.length === 0 ? "passed" : "failed";
    return {
      verdict,
      violations,
      observed: describeObservation(expected, observed),
      isClusterUsable: errors.length === 0,
    };
  } catch (error) {
    report(Deno.inspect(error));
    return {
      verdict: "error",
      violations: [oneLine(messageOf(error))],
      observed: "not judged",
      isClusterUsable: false,
    };
  }
}

async function record(outcome: Omit<Result, "load">): Promise<void> {
  const [load = 0] = Deno.loadavg();
  const result = { ...outcome, load: Number(load.toFixed(1)) };
  await appendResult(result);
  print(formatResult(result));
}

/** Runs cases on one cluster, until one leaves it unusable. */
async function runOnOneCluster(faults: readonly Fault[], run: string): Promise<void> {
  await using deployment = new Deployment();
  await deployment.start();
  await using writes = new Writes(deployment);
  for (const fault of faults) {
    const timeline: string[] = [];
    const report: Report = (text) => timeline.push(`${new Date().toISOString()} ${text}\n`);
    const { isClusterUsable, ...outcome } = await judge(deployment, writes, fault, report);
    await record({ case: nameOf(fault), run, ...outcome });
    if (outcome.verdict === "passed") continue;

    const directory = await deployment.saveLogs(`matrix/${nameOf(fault)}`);
    await Deno.writeTextFile(join(REPOSITORY_ROOT, directory, "timeline.log"), timeline.join(""));
    print(`  Its logs are in ${directory}`);
    if (!isClusterUsable) return;
  }
}

/** Each cluster needs new namespaces, and so a process of its own. Returns whether all cases passed. */
async function runAll(faults: readonly Fault[]): Promise<boolean> {
  const run = new Date().toISOString();
  let pending = faults.map(nameOf);
  for (let first = pending[0]; first !== undefined; first = pending[0]) {
    print(`Starting a cluster for ${pending.length} cases`);
    const args = ["run", "-A", Deno.mainModule, `--part-of-run=${run}`, ...pending];
    await new Deno.Command(Deno.execPath(), { args }).spawn().status;

    const done = (await readResults(run)).map((result) => result.case);
    const remaining = pending.filter((name) => !done.includes(name));
    if (remaining.length < pending.length) {
      pending = remaining;
      continue;
    }
    // Giving up one case for each such failure bounds the number of clusters.
    await record({ case: first, run, verdict: "error", violations: ["The cluster failed"], observed: "not judged" });
    pending = pending.slice(1);
  }

  const failed = (await readResults(run)).filter(({ verdict }) => verdict !== "passed");
  print(`${faults.length - failed.length} of ${faults.length} cases passed`);
  return failed.length === 0;
}

const { values: options, positionals: names } = parseArgs({
  args: Deno.args,
  allowPositionals: true,
  options: {
    "list": { type: "boolean" },
    "shard": { type: "string", default: "1/1" },
    "part-of-run": { type: "string" },
  },
});
const faults = selectFaults(names, options.shard);
const run = options["part-of-run"];
if (options.list) {
  for (const fault of faults) print(`${nameOf(fault)}: ${describeExpectation(expectationOf(fault))}`);
} else if (run === undefined) {
  Deno.exit(await runAll(faults) ? 0 : 1);
} else {
  if (!hasPrivateNetwork()) await enterPrivateNetwork([Deno.execPath(), "run", "-A", Deno.mainModule, ...Deno.args]);
  await runOnOneCluster(faults, run);
  Deno.exit(0);
}
