/**
 * `deno task test [PATH…] [--quick | --extended] [--slowest] [FLAG…]` runs the default tests, or all tests in the given
 * files and folders.
 *
 * `--quick` runs only what needs no PostgreSQL, `--extended` what `.ci/run` adds to the default tests, and `--slowest`
 * lists the slowest tests. Other flags, such as `--filter`, go to `deno test`. `TEST_LANES` sets how many jobs run at
 * once. Types are checked by `deno task check`. If PostgreSQL is not installed, a build from npm is used.
 *
 * @module
 */
import { relative, resolve } from "node:path";
import { REPOSITORY_ROOT } from "../../kits/repository.ts";
import { examplesJob, listFiles, planJobs, type TestJob } from "./jobs.ts";
import { CI_CLUSTER_TESTS, isExtended, runsByDefault } from "./levels.ts";
import { runJobs } from "./run.ts";

const RUNNER_FLAGS = ["--quick", "--extended", "--slowest"];
/** The smoke tests' clusters mostly wait, so they get more lanes than CPUs. The extended tests keep a CPU busy each. */
const LANES_PER_CPU = Deno.args.includes("--extended") ? 1 : 2;
const MAX_LANES = 8;

async function selectJobs(paths: readonly string[]): Promise<TestJob[]> {
  if (Deno.args.includes("--extended")) {
    return [...planJobs([...await listFiles("tests/postgres", "_test.ts"), ...CI_CLUSTER_TESTS]), await examplesJob()];
  }
  const files = await listFiles("", "_test.ts");
  if (paths.length === 0) return planJobs(files.filter(runsByDefault));

  const isSelected = (file: string): boolean => paths.some((path) => `${file}/`.startsWith(`${path}/`));
  const examples = await examplesJob();
  const jobs = [...planJobs(files.filter(isSelected)), { ...examples, files: examples.files.filter(isSelected) }];
  return jobs.filter((job) => job.files.length > 0);
}

const words = Deno.args.filter((word) => !RUNNER_FLAGS.includes(word));
const firstFlag = words.findIndex((word) => word.startsWith("-"));
const args = firstFlag < 0 ? [] : words.slice(firstFlag);
const paths = words.slice(0, words.length - args.length).map((path) => relative(REPOSITORY_ROOT, resolve(path)));

const jobs = (await selectJobs(paths)).filter(({ kind }) => kind === "unit" || !Deno.args.includes("--quick"));
const hasGateTests = jobs.some(({ kind, files }) =>
  kind === "cluster" && !files.every((file) => runsByDefault(file) || isExtended(file))
);
const defaultLanes = hasGateTests ? 1 : Math.min(LANES_PER_CPU * navigator.hardwareConcurrency, MAX_LANES);
const lanes = Number(Deno.env.get("TEST_LANES")) || defaultLanes;

Deno.exitCode = await runJobs(jobs, {
  lanes: Math.max(1, Math.min(lanes, jobs.length)),
  args,
  showsSlowest: Deno.args.includes("--slowest"),
  storage: hasGateTests ? "real" : "fast",
});
