/**
 * `deno task test:long NAME [options]` runs what takes too long for `deno task test`, or draws fresh seeds.
 *
 * NAME is a program below, a folder of `tests/long`, or a file in one without `_long.ts`. `all` runs all files.
 *
 * @module
 */
import { basename, dirname } from "node:path";
import { type Program, runProgram } from "../tools/programs.ts";
import { clusterJob, listFiles } from "../tools/runner/groups.ts";
import { runJobs } from "../tools/runner/run.ts";

const PROGRAMS: ReadonlyMap<string, Program> = new Map([
  ["chaos", ["faults of all kinds on the stand, as root", "./chaos/main.ts"]],
  ["fuzz", [
    "hostile bytes at the router, the SQL bridge, the peer port and the API",
    "../fuzz/main.ts",
  ]],
  ["operators", [
    "two operators send random requests while nodes die",
    "./operators/main.ts",
  ]],
]);
const FILE_TIMEOUT_MS = 3 * 3_600_000;

const folderOf = (file: string): string => basename(dirname(file));
const stemOf = (file: string): string => basename(file, "_long.ts");

function usage(files: readonly string[]): string {
  const folders = [...Map.groupBy(files, folderOf)].map((
    [folder, own],
  ) => [folder, own.map(stemOf).join(", ")]);
  const programs = [...PROGRAMS].map(([name, [summary]]) => [name, summary]);
  const rows = (list: (string | undefined)[][]): string =>
    list.map(([name = "", text]) => `  ${name.padEnd(12)}${text}\n`).join("");
  return `Usage: deno task test:long NAME [options]\n\nPrograms with a fresh seed; they take --minutes and --seed:\n${
    rows(programs)
  }` +
    `\nFolders and their files; name one, as folder/file if need be, or all:\n${
      rows(folders)
    }`;
}

async function run([name = "", ...args]: readonly string[]): Promise<number> {
  const program = PROGRAMS.get(name);
  if (program) return await runProgram(program, import.meta.url, args);
  const all = await listFiles("tests/long", "_long.ts");
  const files = all.filter((file) =>
    ["all", folderOf(file), stemOf(file), `${folderOf(file)}/${stemOf(file)}`]
      .includes(name)
  );
  if (files.length === 0) {
    await Deno.stderr.write(new TextEncoder().encode(usage(all)));
    return 2;
  }
  return await runJobs(files.map(clusterJob), {
    lanes: 1,
    args,
    showsSlowest: false,
    takesShortcuts: false,
    jobTimeoutMs: FILE_TIMEOUT_MS,
  });
}

Deno.exitCode = await run(Deno.args);
