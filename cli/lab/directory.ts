/**
 * The temporary directory of a cluster. It records its owner process, so that a later run can clean up after one that
 * was killed.
 *
 * @module
 */
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { isOsError, listNames } from "../../base/mod.ts";
import { killProcesses, processStartTime } from "./processes.ts";

/** Holds the PID and start time of the process that owns the directory. */
const OWNER_FILE = "demo.pid";

/** Creates a temporary directory for a cluster. Under root, PostgreSQL's user needs permission to traverse it. */
export async function createLabDirectory(prefix = "pgraft-demo-", dir = tmpdir()): Promise<string> {
  const root = await Deno.realPath(await Deno.makeTempDir({ prefix, dir }));
  if (Deno.uid() === 0) await Deno.chmod(root, 0o711);
  await Deno.writeTextFile(join(root, OWNER_FILE), `${Deno.pid} ${processStartTime(Deno.pid)}\n`);
  return root;
}

/** Kills a cluster's processes, and deletes its directory. */
export async function removeLabDirectory(root: string): Promise<void> {
  await killProcesses(root);
  await Deno.remove(root, { recursive: true });
}

/** Whether a directory belongs to this user, and its owner process has exited. */
async function isStale(root: string): Promise<boolean> {
  try {
    const { uid, isDirectory } = await Deno.lstat(root);
    if (!isDirectory || uid !== Deno.uid()) return false;
    const text = await Deno.readTextFile(join(root, OWNER_FILE));
    // An empty file is still being written.
    if (text === "") return false;

    // The start time tells the owner from a later process that has reused its PID.
    const [pid, startTime] = text.trim().split(" ");
    return processStartTime(Number(pid)) !== startTime;
  } catch (error) {
    // The directory is being created or removed.
    if (isOsError(error)) return false;
    throw error;
  }
}

/**
 * Removes the directories and processes of killed runs, and returns the paths.
 *
 * @param sibling The directory of this run. Only those with the same parent and prefix are considered, and that prefix
 * must end with a hyphen.
 */
export async function removeStaleDirectories(sibling: string, remove = removeLabDirectory): Promise<string[]> {
  // The random part of the name has no hyphen.
  const prefix = sibling.slice(0, sibling.lastIndexOf("-") + 1);
  const removed: string[] = [];
  for (const name of await listNames(dirname(sibling))) {
    const root = join(dirname(sibling), name);
    if (!root.startsWith(prefix) || !await isStale(root)) continue;
    await remove(root);
    removed.push(root);
  }
  return removed;
}
