import { dirname, join } from "node:path";
import {
  findAccount,
  messageOf,
  type OsAccount,
  pollUntil,
  sendSignal,
  systemClock,
} from "../../base/mod.ts";
import {
  createDemoTable,
  type DemoCluster,
  DemoFailure,
  type DemoPostgres,
  processesUsing,
  processStartTime,
  signalAll,
  startDemoCluster,
} from "./cluster.ts";
import { type DemoWriter, startDemoWriter } from "./writer.ts";

/** Generous timeouts for a slow machine, not expected durations. */
const BOOTSTRAP_TIMEOUT_MS = 60_000;
const FIRST_ROW_TIMEOUT_MS = 30_000;
const POLL_MS = 10;

const USER = "postgres";
/** This user exists on every machine, and is good enough for throwaway data. */
const FALLBACK_USER = "nobody";
/** The name prefix of demo directories. */
const PREFIX = "pgraft-demo-";
/** Holds the PID and start time of the process that owns the directory. */
const OWNER_FILE = "demo.pid";
const END_TIMEOUT_MS = 10_000;
const DIRECTORY_POLL_MS = 20;

/** A running demo. */
export interface RunningDemo {
  readonly root: string;
  readonly cluster: DemoCluster;
  readonly writer: DemoWriter;
  /** The description of the binaries, such as `PostgreSQL 18.4 from npm`. */
  readonly programs: string;
  /** From the start of the nodes until a row was written. */
  readonly writableMs: number;
}

/** Options of {@linkcode withDemo}. */
export interface DemoOptions {
  /** The major version; null for the newest available. */
  readonly major: number | null;
  /** Prints a progress line before each slow step. */
  readonly say: (line: string) => Promise<void>;
  /** Requests a clean shutdown. */
  readonly signal: AbortSignal;
  /** Kills all processes at once. */
  readonly hurry: AbortSignal;
}

/** Returns the user that the nodes run as under root; null if this process is not root. */
function demoAccount(): OsAccount | null {
  if (Deno.uid() !== 0) return null;
  const account = findAccount(USER) ?? findAccount(FALLBACK_USER);
  if (account !== null) return account;
  throw new DemoFailure(
    `Root can't run PostgreSQL, and there is no user ${USER}: make one, or run the demo as an ordinary user`,
  );
}

/** Finds PostgreSQL, and the user to run it as. */
export async function findDemoPrograms(
  root: string,
  { major, say }: Pick<DemoOptions, "major" | "say">,
): Promise<{ programs: DemoPostgres; words: string }> {
  // Imported lazily, so that other commands start faster.
  const { findSharedPostgres } = await import(
    "../../server/ha/local_postgres.ts"
  );
  const lines: Promise<void>[] = [];
  const found = await findSharedPostgres({
    major,
    directory: root,
    onProgress: (line) => lines.push(say(line)),
  });
  await Promise.all(lines);
  const { version, isFromNpm, binDir } = found;
  const words = `PostgreSQL ${version} ${
    isFromNpm ? "from npm" : `of ${binDir}`
  }`;
  const account = demoAccount();
  if (account !== null && account.name !== USER) {
    await say(
      `There is no user ${USER}: PostgreSQL runs as ${account.name}, in ${root}`,
    );
  }
  return { programs: { binDir, account }, words };
}

async function awaitFirstRow(
  writer: DemoWriter,
  signal: AbortSignal,
): Promise<void> {
  const hasRow = await pollUntil(
    () => writer.ledger().acknowledged > 0 || null,
    {
      clock: systemClock(),
      timeoutMs: FIRST_ROW_TIMEOUT_MS,
      everyMs: POLL_MS,
      signal,
    },
  );
  if (hasRow) return;
  signal.throwIfAborted();
  throw new Error(`No row was written within ${FIRST_ROW_TIMEOUT_MS} ms`);
}

async function startDemo(
  root: string,
  options: DemoOptions,
  portMarks: DisposableStack,
): Promise<RunningDemo> {
  const { say, signal } = options;
  const { programs, words } = await findDemoPrograms(root, options);
  signal.throwIfAborted();
  const startedMs = performance.now();
  await say(`Starting three nodes with ${words}, in ${root}`);
  const cluster = await startDemoCluster(root, programs, portMarks);
  try {
    await say(
      "Waiting for the nodes to elect a leader and create the database",
    );
    await createDemoTable(cluster, { timeoutMs: BOOTSTRAP_TIMEOUT_MS, signal });
    const writer = startDemoWriter(cluster.targets);
    try {
      await awaitFirstRow(writer, signal);
    } catch (error) {
      await writer.stop();
      throw error;
    }
    const writableMs = performance.now() - startedMs;
    return { root, cluster, writer, programs: words, writableMs };
  } catch (error) {
    await stopNodes(cluster);
    throw error;
  }
}

async function stopNodes({ nodes }: DemoCluster): Promise<void> {
  await Promise.all(nodes.map((node) => node.stop()));
}

/**
 * Starts a demo, calls `run`, and always cleans up afterwards.
 *
 * @param options The version, progress output and signals.
 * @param run Uses the running demo.
 * @returns What `run` returns.
 */
export async function withDemo<T>(
  options: DemoOptions,
  run: (demo: RunningDemo) => Promise<T>,
): Promise<T> {
  using portMarks = new DisposableStack();
  const root = await createDemoDirectory();
  const endAtOnce = (): void =>
    signalAll(() => processesUsing(root), "SIGKILL");
  options.hurry.addEventListener("abort", endAtOnce);
  try {
    for (const swept of await removeStaleDemos(root)) {
      await options.say(
        `Cleared away ${swept}, left by a demo that was killed`,
      );
    }
    const demo = await startDemo(root, options, portMarks);
    try {
      return await run(demo);
    } finally {
      await demo.writer.stop();
      await options.say("Stopping the nodes");
      await stopNodes(demo.cluster);
    }
  } finally {
    options.hurry.removeEventListener("abort", endAtOnce);
    try {
      await removeDemoDirectory(root);
    } catch (error) {
      await options.say(messageOf(error));
    }
  }
}

/**
 * Creates a temporary directory for a demo. Under root, PostgreSQL's user needs permission to traverse it.
 *
 * @param prefix The start of its name.
 * @returns Its real path.
 */
export async function createDemoDirectory(prefix = PREFIX): Promise<string> {
  const made = await Deno.makeTempDir({ prefix });
  const root = await Deno.realPath(made);
  if (Deno.uid() === 0) await Deno.chmod(root, 0o711);
  await Deno.writeTextFile(
    join(root, OWNER_FILE),
    `${Deno.pid} ${processStartTime(Deno.pid)}\n`,
  );
  return root;
}

async function isLeftBehind(root: string): Promise<boolean> {
  try {
    const { uid, isDirectory } = await Deno.lstat(root);
    if (!isDirectory || uid !== Deno.uid()) return false;
    const text = await Deno.readTextFile(join(root, OWNER_FILE));
    const [pid, beginning] = text.trim().split(" ");
    // An empty file is just being written.
    return text !== "" && processStartTime(Number(pid)) !== beginning;
  } catch {
    // The directory is being created or removed.
    return false;
  }
}

/**
 * Removes the directories and processes left by killed demos.
 *
 * @param beside This demo's directory. Its siblings are checked.
 * @param prefix The start of their names.
 * @param remove Removes one.
 * @returns The removed directories.
 */
export async function removeStaleDemos(
  beside: string,
  prefix = PREFIX,
  remove = removeDemoDirectory,
): Promise<string[]> {
  const parent = dirname(beside);
  const swept: string[] = [];
  for await (const { name } of Deno.readDir(parent)) {
    const root = join(parent, name);
    if (!name.startsWith(prefix) || root === beside) continue;
    if (!await isLeftBehind(root)) continue;
    await remove(root);
    swept.push(root);
  }
  return swept;
}

/**
 * Kills every process of a demo and removes its directory.
 *
 * @param root The directory.
 * @throws {Error} When a process does not end.
 */
export async function removeDemoDirectory(root: string): Promise<void> {
  await killDemoProcesses(root);
  await Deno.remove(root, { recursive: true });
}

/** Kills the nodes and servers in a directory, and waits for their end. */
export async function killDemoProcesses(root: string): Promise<void> {
  let left: number[] = [];
  await pollUntil(() => {
    left = processesUsing(root);
    for (const pid of left) sendSignal(pid, "SIGKILL");
    return left.length === 0 || null;
  }, {
    clock: systemClock(),
    timeoutMs: END_TIMEOUT_MS,
    everyMs: DIRECTORY_POLL_MS,
  });
  if (left.length > 0) {
    const pids = left.join(", ");
    throw new Error(
      `Processes ${pids} of "${root}" do not end: kill them, and remove it`,
    );
  }
}
