import { dirname, join } from "node:path";
import { pollUntil, sendSignal, systemClock } from "../../base/mod.ts";
import { processesUsing, processStartTime } from "./processes.ts";

/** The name prefix of demo directories. */
const PREFIX = "pgraft-demo-";
/** Holds the PID and start time of the process that owns the directory. */
const OWNER_FILE = "demo.pid";
const END_TIMEOUT_MS = 10_000;
const POLL_MS = 20;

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
  }, { clock: systemClock(), timeoutMs: END_TIMEOUT_MS, everyMs: POLL_MS });
  if (left.length > 0) {
    const pids = left.join(", ");
    throw new Error(
      `Processes ${pids} of "${root}" do not end: kill them, and remove it`,
    );
  }
}
