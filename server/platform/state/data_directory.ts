/**
 * A node's data directory. Its file `format` has the feature level, which covers every file in there.
 *
 * @module
 */
import { join } from "node:path";
import { listNames, messageOf, writePrivateFile } from "../../../base/mod.ts";
import { type Level, LEVELS, NO_LEVEL, whyUnfit } from "./level.ts";

const FILE = "format";
/** The folders that hold a node's state. Either may be a disk of its own. */
const STATE_FOLDERS = ["raft", "ha"];
/** The directory of the backlog, in the node's own. */
export const BACKLOG_DIRECTORY = "wal_backlog";

function isMarked(directory: string): Promise<boolean> {
  return Deno.lstat(join(directory, FILE)).then(() => true, () => false);
}

/** Refuses a directory with state and without a format. It opens no file, so root may call it. */
export async function refuseUnmarkedDirectory(directory: string): Promise<void> {
  for (const folder of STATE_FOLDERS) {
    // If the folder is unreadable, that is reported when the node uses it.
    const names = await listNames(join(directory, folder)).catch(() => []);
    const hasState = names.some((name) => name !== "lost+found");
    if (hasState && !await isMarked(directory)) throw unknownFormat(directory);
  }
}

function unknownFormat(directory: string): Error {
  const path = join(directory, FILE);
  return new Error(`${path} is missing or damaged: copy it from another member, or choose an empty data_dir in [node]`);
}

/** Refuses a directory that this build can't use, and changes nothing. Returns its level; null if it is new. */
export async function refuseOtherFormat(directory: string): Promise<number | null> {
  if (!await isMarked(directory)) return await refuseUnmarkedDirectory(directory).then(() => null);
  const [, level, since = ""] =
    /^level (\d{1,9}) since (\S*)\n$/.exec(await Deno.readTextFile(join(directory, FILE))) ?? [];
  if (level === undefined) throw unknownFormat(directory);
  const why = whyUnfit(LEVELS, { level: Number(level), since });
  if (why !== null) throw new Error(`${directory} ${why}`);
  return Number(level);
}

/** Creates a node's directory, or raises its level. Call it before any state is written. */
export async function markDirectory(directory: string, { level, since }: Level = NO_LEVEL): Promise<void> {
  if ((await refuseOtherFormat(directory) ?? -1) >= level) return;
  await Deno.mkdir(directory, { recursive: true, mode: 0o700 });
  await writePrivateFile(join(directory, FILE), `level ${level} since ${since}\n`);
}

/**
 * Creates a configured directory, and names the setting if that fails. The system's error alone may name a path that
 * the operator never wrote.
 *
 * @param setting Such as `data_dir in [node]`.
 * @throws {Error} With the setting, its value and the system's reason.
 */
export async function createConfiguredDirectory(
  setting: string,
  path: string,
  make: () => Promise<unknown>,
): Promise<void> {
  try {
    await make();
  } catch (error) {
    throw new Error(
      `"${path}" can't be this node's directory (${messageOf(error)}): ` +
        `set ${setting} to one that its user may make or write`,
      { cause: error },
    );
  }
}
