/**
 * Runs the tests and closes with their counts, alone on the last line.
 *
 * Arguments go to `deno test`: `deno task test raft/core`, `deno task test --filter vote`. Without any, two
 * lanes run side by side. One starts the tests with whole nodes, a file at a time. The other runs everything else at
 * a lower priority, and then takes files from the same queue. `TEST_LANES=1` runs one thing at a time.
 *
 * `--quick` leaves out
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
import {
  BUNDLE_VARIABLE,
  LANE_VARIABLE,
  nodeUser,
  WAITS_VARIABLE,
} from "../testing/nodes/mod.ts";
import { findMemory } from "./memory.ts";
import { judgeTestRuns, readReport, type TestRun } from "./report.ts";
import { readSlowest } from "./slowest.ts";
import { findTests, RUNS_ALONE, type TestGroups } from "./sorts.ts";

const ROOT = join(import.meta.dirname ?? ".", "..");
/** Leaves most of the processors to the clusters; at the lowest priority, servers would miss their deadlines. */
const BESIDE = ["nice", "-n", "10"];

/** What is asked of this run. */
interface RunRequest {
  /** Whether what needs PostgreSQL is left out. */
  readonly quick: boolean;
  /** Whether the slowest files are told. */
  readonly slowest: boolean;
  /** What goes to `deno test`; nothing for all tests. */
  readonly args: readonly string[];
}

/** Where reports go, and what the tests find in their environment. */
interface RunContext {
  readonly directory: string;
  readonly env: Readonly<Record<string, string>>;
}

async function run({ quick, slowest, args }: RunRequest): Promise<number> {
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
    const context = { directory, env };
    const sorts = await findTests();
    const left = quick ? sorts.postgres : [];
    const runs = args.length > 0
      ? [await runTests(context, ["--doc", ...args, ...ignore(left)])]
      : await runAll(context, sorts, left);
    const { lines, code } = judgeTestRuns(runs, isStrict());
    const told = slowest ? readSlowest(runs, await textOf(waits)) : [];
    print(new TextEncoder().encode(`\n${[...told, ...lines].join("\n")}\n`));
    return code;
  } finally {
    await Deno.remove(directory, { recursive: true });
  }
}

/** Runs all tests but those that are left out. */
async function runAll(
  context: RunContext,
  { clusters, servers, units }: TestGroups,
  left: readonly string[],
): Promise<TestRun[]> {
  const wanted = (files: readonly string[]): string[] =>
    files.filter((file) => !left.includes(file));
  const env = {
    ...context.env,
    [BUNDLE_VARIABLE]: await bundleProgram(context),
  };
  const lane = (number: number): RunContext => ({
    ...context,
    env: { ...env, [LANE_VARIABLE]: String(number) },
  });
  const alone = wanted(clusters).filter((file) => RUNS_ALONE.test(file));
  const queue = wanted(clusters).filter((file) => !alone.includes(file));
  const runs: TestRun[] = [];
  const drain = async (at: RunContext, files: string[]): Promise<void> => {
    for (let file = files.shift(); file; file = files.shift()) {
      runs.push(await runTests(at, [file]));
    }
  };
  const runOthers = async (at: RunContext): Promise<void> => {
    runs.push(
      await runTests(
        at,
        [await joinTests(context, "units", wanted(units))],
        BESIDE,
      ),
    );
    runs.push(
      await runTests(at, [
        "--doc",
        ...ignore([...clusters, ...servers, ...units]),
      ], BESIDE),
    );
    if (wanted(servers).length === 0) return;
    runs.push(
      await runTests(at, [await joinTests(context, "servers", servers)], [
        ...BESIDE,
        ...asNodeUser(),
      ]),
    );
  };
  if (Deno.env.get("TEST_LANES") === "1") {
    await runOthers(lane(0));
    await drain(lane(0), [...alone, ...queue]);
    return runs;
  }
  const first = drain(lane(0), alone);
  await Promise.all([
    first.then(() => drain(lane(0), queue)),
    Promise.all([first, runOthers(lane(1))]).then(() => drain(lane(1), queue)),
  ]);
  return runs;
}

/** Root runs no PostgreSQL. In a user namespace root's process counts as an ordinary user. */
function asNodeUser(): string[] {
  const user = nodeUser();
  return user === null ? [] : [
    "unshare",
    "--user",
    `--map-user=${user.uid}`,
    `--map-group=${user.gid}`,
  ];
}

/** Bundles the program once, for the hundreds of nodes that the tests start. The demo still runs from source. */
async function bundleProgram({ directory }: RunContext): Promise<string> {
  const folder = join(directory, "bundle");
  const path = join(folder, "pgraft.js");
  const { success, stderr } = await new Deno.Command(Deno.execPath(), {
    args: ["bundle", "-o", path, "main.ts"],
    cwd: ROOT,
  }).output();
  if (!success) throw new Error(new TextDecoder().decode(stderr));
  // The pinned versions of PostgreSQL are read from beside the program.
  for (const name of ["deno.json", "deno.lock"]) {
    await Deno.copyFile(join(ROOT, "pg/embedded", name), join(folder, name));
  }
  return path;
}

/** Makes one module of many: to load it once, rather than each file and all that it imports, saves minutes. */
async function joinTests(
  { directory }: RunContext,
  name: string,
  files: readonly string[],
): Promise<string> {
  const path = join(directory, `${name}.ts`);
  const lines = files.map((file) =>
    `import ${JSON.stringify(pathToFileURL(join(ROOT, file)).href)};\n`
  );
  await Deno.writeTextFile(path, lines.join(""));
  return path;
}

function ignore(files: readonly string[]): string[] {
  // Without a path, all would be.
  return files.length === 0 ? [] : [`--ignore=${files.join(",")}`];
}

/** Runs `deno test`. In a lane its output is printed at its end, so that the two lanes do not mix their lines. */
async function runTests(
  { directory, env }: RunContext,
  args: readonly string[],
  prefix: readonly string[] = [],
): Promise<TestRun> {
  const report = join(directory, `${crypto.randomUUID()}.xml`);
  const [command = "", ...words] = [
    ...prefix,
    ...[Deno.execPath(), "test", "-A", "--no-check", `--junit-path=${report}`],
    `--config=${join(ROOT, "deno.json")}`,
    ...args,
  ];
  const output = LANE_VARIABLE in env ? "piped" : "inherit";
  const result = await new Deno.Command(command, {
    args: words,
    stdin: "null",
    stdout: output,
    stderr: output,
    env,
  }).output();
  if (output === "piped") {
    print(result.stdout);
    print(result.stderr);
  }
  return { report: readReport(await textOf(report)), exitCode: result.code };
}

function print(bytes: Uint8Array): void {
  for (let at = 0; at < bytes.length;) {
    at += Deno.stdout.writeSync(bytes.subarray(at));
  }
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
