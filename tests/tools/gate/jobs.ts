/**
 * The gate's jobs: every test file in the repository, every incident, and the programs that take a seed.
 *
 * @module
 */
import { join } from "node:path";
import { ADDED_INCIDENTS } from "../../incidents/additions.ts";
import { INCIDENTS } from "../../incidents/catalog.ts";
import { HOLDOUT_INCIDENTS } from "../../incidents/holdout.ts";
import { REPOSITORY_ROOT } from "../../kits/repository.ts";
import { examplesJob, listFiles, planJobs, type TestJob } from "../runner/jobs.ts";

export type Work =
  | { readonly kind: "tests"; readonly tests: TestJob }
  /** `args` are those of `deno`. `seedFlag` is the option that takes the seed, if the program has one. */
  | { readonly kind: "program"; readonly args: readonly string[]; readonly seedFlag: string | null };

export interface GateJob {
  readonly name: string;
  readonly work: Work;
  /** A major version that `.ci/install --gate` installs, or null for whatever the system has. */
  readonly postgres: number | null;
  /** The estimate until the record has a duration. */
  readonly expectedSeconds: number;
}

const DOCKERFILE = Deno.readTextFileSync(join(REPOSITORY_ROOT, "Dockerfile"));
export const POSTGRES = { oldest: 14, image: Number(/^ARG PG_MAJOR=(\d+)/m.exec(DOCKERFILE)?.[1]), newest: 18 };

/** The jobs that also run on other versions, under a name such as `cluster/matrix/one@14`. */
const OTHER_VERSIONS: Readonly<Record<string, readonly number[]>> = {
  "cluster/matrix": [POSTGRES.oldest, POSTGRES.newest],
  "cluster/router/router": [POSTGRES.newest],
  "cluster/upgrade/major": [POSTGRES.oldest],
};

/** These run on the system's version instead of the image's. */
const SYSTEM_POSTGRES = [
  // Debian's extensions and its pgBackRest support only its own version.
  "cluster/backup/archive_command",
  "cluster/router/transparency",
  // This upgrades from a build with PAM, which only Debian's has.
  "cluster/upgrade/build_options",
  // This tests npm's build of the image's version, over which an installed one would take precedence.
  "cluster/failover/versions",
];

/** These run alone, because they saturate the CPUs or share the container engine. */
const EXCLUSIVE = [
  "cluster/chaos",
  "cluster/failover/quota",
  "cluster/failover/starved",
  "cluster/router/load",
  "cluster/router/sessions",
  "fuzz/floods",
  "install",
  "sim/mutations",
];

const DEFAULT_SECONDS = 120;
const MUTATION_SHARDS = 8;

/** Whether `name` is the job's name or that of one of its folders. */
export function matches(job: { readonly name: string }, name: string): boolean {
  return `${job.name}/`.startsWith(`${name}/`);
}

export function isExclusive(job: GateJob): boolean {
  return EXCLUSIVE.some((name) => matches(job, name));
}

function testJobs(tests: TestJob): GateJob[] {
  const startsPostgres = tests.kind === "cluster" || tests.kind === "postgres";
  const postgres = startsPostgres && !SYSTEM_POSTGRES.includes(tests.name) ? POSTGRES.image : null;
  const job: GateJob = { name: tests.name, work: { kind: "tests", tests }, postgres, expectedSeconds: DEFAULT_SECONDS };
  const others = Object.entries(OTHER_VERSIONS).flatMap(([name, majors]) => matches(job, name) ? majors : []);
  return [job, ...others.map((major) => ({ ...job, name: `${job.name}@${major}`, postgres: major }))];
}

function task(name: string, command: string, seedFlag: string | null = null): GateJob {
  const work: Work = { kind: "program", args: ["task", ...command.split(" ")], seedFlag };
  return { name, work, postgres: null, expectedSeconds: DEFAULT_SECONDS };
}

/** A randomized program that runs for a fixed time. */
function timed(name: string, path: string, minutes: number): GateJob {
  const work: Work = { kind: "program", args: ["run", "-A", path, `--minutes=${minutes}`], seedFlag: "--seed" };
  return { name, work, postgres: POSTGRES.image, expectedSeconds: minutes * 60 + DEFAULT_SECONDS };
}

function incidentJob(id: string): GateJob {
  const work: Work = { kind: "program", args: ["run", "-A", "tests/incidents/main.ts", id], seedFlag: null };
  return { name: `incidents/${id}`, work, postgres: POSTGRES.image, expectedSeconds: DEFAULT_SECONDS };
}

function shards(count: number, create: (shard: number) => GateJob): GateJob[] {
  return Array.from({ length: count }, (_, index) => create(index + 1));
}

export async function discoverJobs(): Promise<GateJob[]> {
  const tests = [await examplesJob(), ...planJobs(await listFiles("", "_test.ts"))];
  const jobs = [
    task("check", "check"),
    ...tests.flatMap(testJobs),
    ...[...INCIDENTS, ...HOLDOUT_INCIDENTS, ...ADDED_INCIDENTS].map(({ id }) => incidentJob(id)),
    task("sim/fixed", "sim --ci"),
    task("sim/search", "sim --search"),
    ...shards(2, (shard) => task(`sim/raft/${shard}`, "sim --seeds=1500", "--from")),
    ...shards(4, (shard) => task(`sim/failover/${shard}`, "sim --pg --every-step --seeds=250", "--from")),
    ...shards(2, (shard) => task(`sim/upgrade/${shard}`, "sim --pg --upgrades --every-step --seeds=200", "--from")),
    task("sim/archive", "sim --archive --seeds=400", "--from"),
    ...shards(
      MUTATION_SHARDS,
      (shard) => task(`sim/mutations/${shard}`, `sim --planted --shard=${shard}/${MUTATION_SHARDS}`),
    ),
    timed("fuzz/protocols", "tests/fuzz/main.ts", 20),
    timed("fuzz/operators", "tests/fuzz/operators/main.ts", 20),
    timed("cluster/chaos", "tests/cluster/chaos/main.ts", 120),
  ];

  for (const name of [...Object.keys(OTHER_VERSIONS), ...SYSTEM_POSTGRES, ...EXCLUSIVE]) {
    if (!jobs.some((job) => matches(job, name))) throw new Error(`The gate lists "${name}", which matches no job`);
  }
  return jobs;
}
