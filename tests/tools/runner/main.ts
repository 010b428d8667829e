/**
 * `deno task test [PATH…] [--quick] [--slowest] [FLAG…]` runs the tests, or those in the given files and folders.
 *
 * `--quick` leaves out what needs PostgreSQL and the documentation's examples, and `--slowest` lists the slowest tests. Other flags, such as
 * `--filter`, go to `deno test`. `TEST_LANES` sets how many groups run at once. Types are not checked here, but by
 * `deno task check`. If PostgreSQL is not installed, a build from npm is used, and tests that need a program which that
 * lacks are skipped.
 *
 * @module
 */
import { relative, resolve } from "node:path";
import { REPOSITORY_ROOT } from "../../kits/repository.ts";
import { examplesJob, listFiles, planJobs } from "./groups.ts";
import { runJobs } from "./run.ts";

const OWN_FLAGS = ["--quick", "--slowest"];
/** Clusters mostly wait, so there are more lanes than processors. */
const LANES_PER_PROCESSOR = 2;
const MAX_LANES = 8;
const JOB_TIMEOUT_MS = 20 * 60_000;

const words = Deno.args.filter((word) => !OWN_FLAGS.includes(word));
const firstFlag = words.findIndex((word) => word.startsWith("-"));
const args = firstFlag < 0 ? [] : words.slice(firstFlag);
const paths = words.slice(0, words.length - args.length).map((path) => relative(REPOSITORY_ROOT, resolve(path)));
const isWanted = (file: string): boolean =>
  paths.length === 0 || paths.some((path) => path === "" || file === path || file.startsWith(`${path}/`));

const examples = await examplesJob();
const jobs = [
  ...await planJobs((await listFiles("", "_test.ts")).filter(isWanted)),
  ...Deno.args.includes("--quick") ? [] : [{ ...examples, files: examples.files.filter(isWanted) }],
].filter(({ files, needsPostgres }) => files.length > 0 && !(needsPostgres && Deno.args.includes("--quick")));
const lanes = Number(Deno.env.get("TEST_LANES")) ||
  Math.min(LANES_PER_PROCESSOR * navigator.hardwareConcurrency, MAX_LANES);

Deno.exitCode = await runJobs(jobs, {
  lanes: Math.max(1, Math.min(lanes, jobs.length)),
  args,
  showsSlowest: Deno.args.includes("--slowest"),
  isLong: false,
  jobTimeoutMs: JOB_TIMEOUT_MS,
});
