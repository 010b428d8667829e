/**
 * The jobs of the gate and the soak: every test file in the repository, every incident, and the programs that take a seed.
 *
 * @module
 */
import { join } from "node:path";
import { ALL_INCIDENTS } from "../../incidents/catalog/mod.ts";
import { REPOSITORY_ROOT } from "../../kits/repository.ts";
import { examplesJob, listFiles, planJobs, type TestJob } from "../runner/jobs.ts";
import type { Demand } from "./schedule.ts";

export type Work =
  | { readonly kind: "tests"; readonly tests: TestJob }
  | {
    readonly kind: "program";
    /** The arguments of `deno`. */
    readonly args: readonly string[];
    /** The option that takes the seed, if the program has one. */
    readonly seedFlag: string | null;
  };

export interface GateJob {
  readonly name: string;
  readonly work: Work;
  /** A major version that `.ci/install --gate` installs, or null for whatever the system has. */
  readonly postgres: number | null;
  /** The estimate until the record has a duration. */
  readonly expectedSeconds: number;
}

const DOCKERFILE = Deno.readTextFileSync(join(REPOSITORY_ROOT, "Dockerfile"));
export const POSTGRES = {
  oldest: 14,
  image: Number(/^ARG PG_MAJOR=(\d+)/m.exec(DOCKERFILE)?.[1]),
  /** The newest version of which there is a build with all programs. */
  newest: 18,
  /** The demo's download from npm. It has only `postgres`, `initdb` and `pg_ctl`. */
  demo: 19,
};

/** The jobs that also run on other versions, under a name such as `cluster/matrix/one@14`. */
const OTHER_VERSIONS: Readonly<Record<string, readonly number[]>> = {
  "cluster/faults/clones": [POSTGRES.oldest, POSTGRES.newest],
  "cluster/matrix": [POSTGRES.oldest, POSTGRES.newest, POSTGRES.demo],
  "cluster/router/router": [POSTGRES.newest],
  "cluster/upgrade/major": [POSTGRES.oldest],
  "cluster/warming": [POSTGRES.oldest, POSTGRES.newest],
};

/** These need Debian's PostGIS. As a job of their own, they let their shard run on the image's version. */
const POSTGIS_TESTS: TestJob = {
  name: "postgres/extension_schemas",
  kind: "postgres",
  files: ["tests/postgres/extension_schemas_test.ts"],
};

/** These run on the system's version instead of the image's. */
const SYSTEM_POSTGRES = [
  // Debian's extensions and its pgBackRest support only its own version.
  "cluster/backup/archive_command",
  "cluster/router/transparency",
  POSTGIS_TESTS.name,
  // This upgrades from a build with PAM, which only Debian's has.
  "cluster/upgrade/build_options",
  // This tests npm's build of the image's version, over which an installed one would take precedence.
  "cluster/failover/versions",
];

/** The long jobs of the soak. It also has the jobs for other PostgreSQL versions. */
const SOAK = [
  "cluster/chaos",
  "cluster/failover/versions",
  "cluster/logical/logical",
  "cluster/router/load",
  "cluster/router/sessions",
  "cluster/stand/faults_planted",
  "fuzz/operators",
  "fuzz/protocols",
  "health/false-alarms",
];

/** These run alone, because they saturate the CPUs on purpose, or need most of them. */
const EXCLUSIVE = [
  "cluster/chaos",
  "cluster/failover/quota",
  "cluster/failover/starved",
  "cluster/router/load",
  "cluster/router/router",
  "cluster/router/sessions",
  // Beside another cluster, its five nodes at raised priority leave too little CPU time for PostgreSQL.
  "cluster/stand/stand",
  "fuzz/floods",
  // Three workers and all their pods share the weight of one cgroup.
  "install/kubernetes",
];

const DEFAULT_SECONDS = 120;
const MUTATION_SHARDS = 8;
const MATRIX_SHARDS = 6;

/** Whether `name` is the job's name or that of one of its folders. */
export function matches(job: { readonly name: string }, name: string): boolean {
  return `${job.name}/`.startsWith(`${name}/`);
}

export function suiteOf(job: GateJob): "gate" | "soak" {
  return job.name.includes("@") || SOAK.some((name) => matches(job, name)) ? "soak" : "gate";
}

export function mayUseContainerEngine(job: GateJob): boolean {
  return matches(job, "install");
}

export function lockOf(job: GateJob): Demand["lock"] {
  if (EXCLUSIVE.some((name) => matches(job, name))) return "machine";
  return mayUseContainerEngine(job) ? "containers" : null;
}

export function priorityOf(job: GateJob): Demand["priority"] {
  const { work } = job;
  if (matches(job, "incidents") || matches(job, "health")) return "normal";
  if (work.kind === "program") return job.postgres === null ? null : "raised";
  if (work.tests.kind !== "cluster") return null;
  return work.tests.files.some(startsNormalPriorityNodes) ? "normal" : "raised";
}

/** Whether a test file starts nodes in containers, or on machines where they do not raise their priority. */
function startsNormalPriorityNodes(file: string): boolean {
  return /\b(containerTest|withMachines)\(/.test(Deno.readTextFileSync(join(REPOSITORY_ROOT, file)));
}

function testJobs(tests: TestJob): GateJob[] {
  const startsPostgres = tests.kind === "cluster" || tests.kind === "postgres";
  const postgres = startsPostgres && !SYSTEM_POSTGRES.includes(tests.name) ? POSTGRES.image : null;
  const job: GateJob = { name: tests.name, work: { kind: "tests", tests }, postgres, expectedSeconds: DEFAULT_SECONDS };
  const others = Object.entries(OTHER_VERSIONS).flatMap(([name, majors]) => matches(job, name) ? majors : []);
  return [job, ...others.map((major) => ({ ...job, name: `${job.name}@${major}`, postgres: major }))];
}

function withoutPostgisTests(tests: TestJob): TestJob {
  return { ...tests, files: tests.files.filter((file) => !POSTGIS_TESTS.files.includes(file)) };
}

function task(name: string, command: string, seedFlag: string | null = null): GateJob {
  const work: Work = { kind: "program", args: ["task", ...command.split(" ")], seedFlag };
  return { name, work, postgres: null, expectedSeconds: DEFAULT_SECONDS };
}

function simulation(name: string, flags: string, seedFlag: string | null = null): GateJob {
  return task(`sim/${name}`, `sim ${flags}`, seedFlag);
}

/** A randomized program that runs for a fixed time. */
function timed(name: string, path: string, minutes: number): GateJob {
  const args = ["run", "-A", path, `--minutes=${minutes}`];
  const work: Work = { kind: "program", args, seedFlag: "--seed" };
  return { name, work, postgres: POSTGRES.image, expectedSeconds: minutes * 60 + DEFAULT_SECONDS };
}

function incidentJob(id: string): GateJob {
  const work: Work = { kind: "program", args: ["run", "-A", "tests/incidents/main.ts", id], seedFlag: null };
  return { name: `incidents/${id}`, work, postgres: POSTGRES.image, expectedSeconds: DEFAULT_SECONDS };
}

/** A program of `tests/health`. It runs on the incidents' testbed. */
function healthJob(name: string, path: string, args: readonly string[], minutes: number): GateJob {
  const work: Work = { kind: "program", args: ["run", "-A", path, ...args], seedFlag: null };
  return { name: `health/${name}`, work, postgres: POSTGRES.image, expectedSeconds: minutes * 60 };
}

function shards(count: number, create: (shard: number) => GateJob): GateJob[] {
  return Array.from({ length: count }, (_, index) => create(index + 1));
}

export async function discoverJobs(): Promise<GateJob[]> {
  const planned = planJobs(await listFiles("", "_test.ts"));
  const tests = [await examplesJob(), ...planned.map(withoutPostgisTests), POSTGIS_TESTS];
  const jobs = [
    task("check", "check"),
    ...tests.flatMap(testJobs),
    ...ALL_INCIDENTS.map(({ id }) => incidentJob(id)),
    ...shards(
      MATRIX_SHARDS,
      (shard) => healthJob(`matrix/${shard}`, "tests/health/matrix/main.ts", [`--shard=${shard}/${MATRIX_SHARDS}`], 15),
    ),
    healthJob("detection", "tests/health/detection.ts", [], 8),
    healthJob("packet-loss", "tests/health/packet_loss.ts", [], 3),
    healthJob("false-alarms", "tests/health/false_alarms.ts", ["--minutes=60"], 64),
    simulation("fixed", "--ci"),
    simulation("search", "--search"),
    ...shards(2, (shard) => simulation(`raft/${shard}`, "--seeds=1500", "--from")),
    ...shards(4, (shard) => simulation(`failover/${shard}`, "--pg --every-step --seeds=250", "--from")),
    ...shards(2, (shard) => simulation(`upgrade/${shard}`, "--pg --upgrades --every-step --seeds=200", "--from")),
    simulation("archive", "--archive --seeds=400", "--from"),
    ...shards(
      MUTATION_SHARDS,
      (shard) => simulation(`mutations/${shard}`, `--planted --shard=${shard}/${MUTATION_SHARDS}`),
    ),
    timed("fuzz/protocols", "tests/fuzz/main.ts", 20),
    timed("fuzz/operators", "tests/fuzz/operators/main.ts", 20),
    timed("cluster/chaos", "tests/cluster/chaos/main.ts", 120),
  ];

  for (const name of [...Object.keys(OTHER_VERSIONS), ...SYSTEM_POSTGRES, ...SOAK, ...EXCLUSIVE]) {
    if (!jobs.some((job) => matches(job, name))) throw new Error(`The gate lists "${name}", which matches no job`);
  }
  return jobs;
}
