/**
 * `deno task test:long NAME [options]` runs what takes too long for `deno task test`, or draws fresh seeds.
 *
 * NAME is a program below, a folder of `tests/long`, or a file in one without `_long.ts`. `cluster` is the suite's
 * cluster tests with the steps that it leaves out, and other files with a `longTest()` go by their path. `all` runs all files. `TEST_LANES` runs several at once.
 *
 * @module
 */
import { basename, dirname, join } from "node:path";
import { REPOSITORY_ROOT } from "../kits/repository.ts";
import { type Program, runProgram } from "../tools/programs.ts";
import { clusterJob, listFiles } from "../tools/runner/groups.ts";
import { longNameOf } from "../tools/runner/report.ts";
import { runJobs } from "../tools/runner/run.ts";

const PROGRAMS: ReadonlyMap<string, Program> = new Map([
  ["chaos", ["faults of all kinds on the stand, as root", "../cluster/chaos/main.ts"]],
  ["fuzz", ["hostile bytes at the router, the SQL bridge, the peer port and the API", "../fuzz/main.ts"]],
  ["operators", ["two operators send random requests while nodes die", "../fuzz/operators/main.ts"]],
]);
const FILE_TIMEOUT_MS = 3 * 3_600_000;

function hasLongParts(file: string): boolean {
  return file.startsWith("tests/cluster/") || Deno.readTextFileSync(join(REPOSITORY_ROOT, file)).includes("longTest(");
}

function usage(files: readonly string[]): string {
  const row = (name: string, text: string): string => `  ${name.padEnd(18)}${text}\n`;
  const folders = Map.groupBy(files.map(longNameOf), dirname);
  return [
    "Usage: deno task test:long NAME [options]\n\nPrograms with a fresh seed; they take --minutes and --seed:\n",
    ...[...PROGRAMS].map(([name, [summary]]) => row(name, summary)),
    "\nFolders and their files. Name a folder, folder/file, or all:\n",
    ...[...folders].map(([folder, names]) => row(folder, names.map((name) => basename(name)).join(", "))),
  ].join("");
}

async function run([name = "", ...args]: readonly string[]): Promise<number> {
  const program = PROGRAMS.get(name);
  if (program) return await runProgram(program, import.meta.url, args);
  const all = [...(await listFiles("", "_test.ts")).filter(hasLongParts), ...await listFiles("tests/long", "_long.ts")];
  const files = all.filter((file) => name === "all" || `${longNameOf(file)}/`.startsWith(`${name}/`));
  if (files.length === 0) {
    await Deno.stderr.write(new TextEncoder().encode(usage(all)));
    return 2;
  }
  return await runJobs(files.map(clusterJob), {
    lanes: Number(Deno.env.get("TEST_LANES")) || 1,
    args,
    showsSlowest: false,
    isLong: true,
    jobTimeoutMs: FILE_TIMEOUT_MS,
  });
}

Deno.exitCode = await run(Deno.args);
