/**
 * Runs the tests and closes with their counts, alone on the last line.
 *
 * Arguments go to `deno test`: `deno task test raft/core`, `deno task test --filter vote`. Without any, the
 * tests that start whole nodes run one file after the other, since what they see depends on time; beside them,
 * with what the processors have left, runs everything else, one thing after the other too. `--quick` leaves out
 * what needs PostgreSQL, and `--slowest` tells at the end which files took longest and what they waited for.
 *
 * Types are not checked here, but by `deno task check`.
 *
 * Where no PostgreSQL is installed, the tests find one from npm; those that need a program which that lacks are
 * skipped.
 *
 * @module
 */
import { join } from "node:path";
import { pathToFileURL } from "node:url";
import { InstanceError } from "../pg/instance/mod.ts";
import { findSharedPostgres } from "../server/postgres/mod.ts";
import { WAITS_VARIABLE } from "../testing/nodes/mod.ts";
import { findMemory } from "./memory.ts";
import { judgeTestRuns, readReport, type TestRun } from "./report.ts";
import { readSlowest } from "./slowest.ts";
import { findTests, type TestGroups } from "./sorts.ts";

const ROOT = join(import.meta.dirname ?? ".", "..");
/** Leaves most of the processors to the clusters; at the lowest priority, servers would miss their deadlines. */
const BESIDE = ["nice", "-n", "10"];

/** What is asked of this run. */
interface Wish {
  /** Whether what needs PostgreSQL is left out. */
  readonly quick: boolean;
  /** Whether the slowest files are told. */
  readonly slowest: boolean;
  /** What goes to `deno test`; nothing for all tests. */
  readonly args: readonly string[];
}

/** Where reports go, and what the tests find in their environment. */
interface Place {
  readonly directory: string;
  readonly env: Readonly<Record<string, string>>;
}

async function run({ quick, slowest, args }: Wish): Promise<number> {
  const memory = await findMemory();
  const directory = await Deno.makeTempDir({
    prefix: "pgraft-tests-",
    ...memory === null ? {} : { dir: memory },
  });
  try {
    const waits = join(directory, "waits");
    const env = {
      PATH: await pathWithPostgres(directory),
      ...memory === null ? {} : { TMPDIR: memory },
      ...slowest ? { [WAITS_VARIABLE]: waits } : {},
    };
    const place = { directory, env };
    const sorts = await findTests();
    const left = quick ? sorts.postgres : [];
    const runs = args.length > 0
      ? [await runTests(place, "all", ["--doc", ...args, ...ignore(left)])]
      : await runAll(place, sorts, left);
    const { lines, code } = judgeTestRuns(runs, isStrict());
    const told = slowest ? readSlowest(runs, await textOf(waits)) : [];
    await print(`\n${[...told, ...lines].join("\n")}\n`);
    return code;
  } finally {
    await Deno.remove(directory, { recursive: true });
  }
}

/** Runs all tests but those that are left out. */
async function runAll(
  place: Place,
  { clusters, servers, units }: TestGroups,
  left: readonly string[],
): Promise<TestRun[]> {
  const wanted = (files: readonly string[]): string[] =>
    files.filter((file) => !left.includes(file));
  const runs = await Promise.all([
    runOneByOne(place, [["clusters", wanted(clusters)]]),
    runOneByOne(place, [
      ["units", [await joinTests(place, wanted(units))]],
      ["examples", [
        "--doc",
        ...ignore([...clusters, ...servers, ...units]),
      ]],
      ["servers", wanted(servers)],
    ], BESIDE),
  ]);
  return runs.flat();
}

/** Makes one module of many: to load it once, rather than each file and all that it imports, saves minutes. */
async function joinTests(
  { directory }: Place,
  files: readonly string[],
): Promise<string> {
  const path = join(directory, "units.ts");
  const lines = files.map((file) =>
    `import ${JSON.stringify(pathToFileURL(join(ROOT, file)).href)};\n`
  );
  await Deno.writeTextFile(path, lines.join(""));
  return path;
}

/** Runs named groups of tests one after the other, but those that are empty. */
async function runOneByOne(
  place: Place,
  groups: readonly (readonly [name: string, args: readonly string[]])[],
  beside: readonly string[] = [],
): Promise<TestRun[]> {
  const runs: TestRun[] = [];
  for (const [name, args] of groups) {
    if (args.length === 0) continue;
    runs.push(await runTests(place, name, args, beside));
  }
  return runs;
}

function ignore(files: readonly string[]): string[] {
  // Without a path, all would be.
  return files.length === 0 ? [] : [`--ignore=${files.join(",")}`];
}

/** Runs some; what others say beside it comes when they are over, not in between. */
async function runTests(
  { directory, env }: Place,
  name: string,
  args: readonly string[],
  beside: readonly string[] = [],
): Promise<TestRun> {
  const report = join(directory, `${name}.xml`);
  const said = join(directory, `${name}.txt`);
  const isBeside = beside.length > 0;
  const [command = "", ...words] = [
    ...beside,
    ...[Deno.execPath(), "test", "-A", "--no-check", `--junit-path=${report}`],
    `--config=${join(ROOT, "deno.json")}`,
    ...args,
  ];
  const child = new Deno.Command(command, {
    args: words,
    stdin: "null",
    stdout: isBeside ? "piped" : "inherit",
    stderr: isBeside ? "piped" : "inherit",
    env,
  }).spawn();
  if (isBeside) await keep(child, said);
  const { code } = await child.status;
  if (isBeside) await print(await Deno.readTextFile(said));
  return { report: readReport(await textOf(report)), exitCode: code };
}

/** Writes down what a program says, on either way. */
async function keep(child: Deno.ChildProcess, path: string): Promise<void> {
  using file = await Deno.open(path, { create: true, append: true });
  const take = async (stream: ReadableStream<Uint8Array>): Promise<void> => {
    for await (const piece of stream) await writeAll(file, piece);
  };
  await Promise.all([take(child.stdout), take(child.stderr)]);
}

async function writeAll(file: Deno.FsFile, piece: Uint8Array): Promise<void> {
  for (let at = 0; at < piece.length;) {
    at += await file.write(piece.subarray(at));
  }
}

async function print(text: string): Promise<void> {
  await new Blob([text]).stream().pipeTo(Deno.stdout.writable, {
    preventClose: true,
  });
}

/** What is installed comes first; one from npm is found last of all, by its place in PATH. */
async function pathWithPostgres(directory: string): Promise<string> {
  // PostgreSQL's user must come through.
  await Deno.chmod(directory, 0o711);
  const path = Deno.env.get("PATH") ?? "";
  try {
    const found = await findSharedPostgres({
      major: null,
      directory,
      onProgress: () => {},
    });
    return found.isFromNpm ? `${path}:${found.binDir}` : path;
  } catch (error) {
    // Those that need one will say so; most do not.
    if (error instanceof InstanceError) return path;
    throw error;
  }
}

/** No report is written when a file cannot be loaded or compiled. */
async function textOf(path: string): Promise<string> {
  try {
    return await Deno.readTextFile(path);
  } catch (error) {
    if (error instanceof Deno.errors.NotFound) return "";
    throw error;
  }
}

function isStrict(): boolean {
  return ["true", "1"].includes(Deno.env.get("CI") ?? "");
}

if (import.meta.main) {
  const own = ["--quick", "--slowest"];
  Deno.exitCode = await run({
    quick: Deno.args.includes("--quick"),
    slowest: Deno.args.includes("--slowest"),
    args: Deno.args.filter((arg) => !own.includes(arg)),
  });
}
