/**
 * Runs the tests and prints their counts on the last line.
 *
 * Arguments go to `deno test`: `deno task test raft/core`, `deno task test --filter vote`. Without any, two
 * lanes run side by side. One starts the tests with whole nodes, a file at a time. The other runs everything else at
 * a lower priority, and then takes files from the same queue. `TEST_LANES=1` runs one thing at a time.
 *
 * `--quick` skips the tests that need PostgreSQL. `--slowest` lists the slowest files and what they waited for.
 *
 * Types are not checked here, but by `deno task check`.
 *
 * If PostgreSQL is not installed, the tests use a build from npm. Tests that need a program missing from that build
 * are skipped.
 *
 * @module
 */
import { join } from "node:path";
import { pathToFileURL } from "node:url";
import { InstanceError } from "../../../pg/instance/mod.ts";
import { findSharedPostgres } from "../../../server/postgres/mod.ts";
import {
  BUNDLE_VARIABLE,
  LANE_VARIABLE,
  nodeUser,
  WAITS_VARIABLE,
} from "../../kits/nodes/mod.ts";
import { findMemory } from "./memory.ts";
import { judgeTestRuns, readReport, type TestRun } from "./report.ts";
import { readSlowest } from "./slowest.ts";
import { findTests, RUNS_ALONE, type TestGroups } from "./groups.ts";
import { REPOSITORY_ROOT } from "../../kits/repository.ts";

/** Leaves most of the processors to the clusters; at the lowest priority, servers would miss their deadlines. */
const BESIDE = ["nice", "-n", "10"];

/** The parsed command line. */
interface RunRequest {
  /** Whether to skip the tests that need PostgreSQL. */
  readonly quick: boolean;
  /** Whether to list the slowest files. */
  readonly slowest: boolean;
  /** Arguments for `deno test`. Empty to run all tests. */
  readonly args: readonly string[];
}

/** The directory for reports, and the tests' environment variables. */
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

/** Runs all test files except those in `left`. */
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

/** PostgreSQL refuses to run as root. In a user namespace, root's process appears as an ordinary user. */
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
    cwd: REPOSITORY_ROOT,
  }).output();
  if (!success) throw new Error(new TextDecoder().decode(stderr));
  // The pinned versions of PostgreSQL are read from beside the program.
  for (const name of ["deno.json", "deno.lock"]) {
    await Deno.copyFile(
      join(REPOSITORY_ROOT, "pg/embedded", name),
      join(folder, name),
    );
  }
  return path;
}

/** Writes a module that imports the test files. Loading their shared imports only once saves minutes. */
async function joinTests(
  { directory }: RunContext,
  name: string,
  files: readonly string[],
): Promise<string> {
  const path = join(directory, `${name}.ts`);
  const lines = files.map((file) =>
    `import ${
      JSON.stringify(pathToFileURL(join(REPOSITORY_ROOT, file)).href)
    };\n`
  );
  await Deno.writeTextFile(path, lines.join(""));
  return path;
}

function ignore(files: readonly string[]): string[] {
  // An empty `--ignore` would ignore every file.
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
    `--config=${join(REPOSITORY_ROOT, "deno.json")}`,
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

/** If PostgreSQL comes from npm, appends it to PATH, so that installed programs take precedence. */
async function pathWithPostgres(directory: string): Promise<string> {
  // PostgreSQL's user must be able to traverse the directory.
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
    // Most tests do not need PostgreSQL. The others report that it is missing.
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
