/**
 * Versions a node's data directory, as `PG_VERSION` does for PostgreSQL. The file `format` holds the feature level of
 * all files in it, so that an older build refuses the directory instead of misreading it.
 *
 * @module
 */
import { join } from "node:path";
import { listNames, messageOf, nullIfSystemError, writePrivateFile } from "../../../base/mod.ts";
import { AGENT_DIRECTORY, RAFT_DIRECTORY } from "../os/node_directory.ts";
import { type Level, LEVELS, NO_LEVEL, whyUnfit } from "./level.ts";

const FORMAT_FILE = "format";
/** The folders that hold a node's state. Either may be a disk of its own. */
const STATE_FOLDERS = [RAFT_DIRECTORY, AGENT_DIRECTORY];
/** The subdirectory for WAL that is waiting to be archived. */
export const BACKLOG_DIRECTORY = "wal_backlog";

/**
 * Whether the format file exists. An inaccessible directory counts as having none: that problem is reported, with its
 * remedy, when the node creates or uses the directory.
 */
async function hasFormatFile(directory: string): Promise<boolean> {
  return await Deno.lstat(join(directory, FORMAT_FILE)).catch(nullIfSystemError) !== null;
}

/** Refuses a directory with state and without a format. It opens no file, so root may call it. */
export async function refuseUnmarkedDirectory(directory: string): Promise<void> {
  for (const folder of STATE_FOLDERS) {
    // If the folder is unreadable, that is reported when the node uses it.
    const names = await listNames(join(directory, folder)).catch(nullIfSystemError) ?? [];
    const hasState = names.some((name) => name !== "lost+found");
    if (hasState && !await hasFormatFile(directory)) throw unknownFormat(directory);
  }
}

function unknownFormat(directory: string): Error {
  const path = join(directory, FORMAT_FILE);
  return new Error(`${path} is missing or corrupted: copy it from another node, or choose an empty data_dir in [node]`);
}

/** Refuses a directory that this build can't use, and changes nothing. Returns its level; null if it is new. */
export async function refuseOtherFormat(directory: string): Promise<number | null> {
  if (!await hasFormatFile(directory)) {
    await refuseUnmarkedDirectory(directory);
    return null;
  }

  const format = parseFormat(await Deno.readTextFile(join(directory, FORMAT_FILE)));
  if (format === null) throw unknownFormat(directory);

  const why = whyUnfit(LEVELS, format);
  if (why !== null) throw new Error(`${directory} ${why}`);
  return format.level;
}

/** Parses the format file's only line, such as `level 1 since 0.1.0`; null if it is malformed. */
function parseFormat(text: string): Level | null {
  const [, level, since] = /^level (\d{1,9}) since (\S*)\n$/.exec(text) ?? [];
  if (level === undefined || since === undefined) return null;
  return { level: Number(level), since };
}

/** Creates a node's directory, or raises its level. Call it before any state is written. */
export async function markDirectory(directory: string, { level, since }: Level = NO_LEVEL): Promise<void> {
  const currentLevel = await refuseOtherFormat(directory);
  if (currentLevel !== null && currentLevel >= level) return;
  await Deno.mkdir(directory, { recursive: true, mode: 0o700 });
  await writePrivateFile(join(directory, FORMAT_FILE), `level ${level} since ${since}\n`);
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
  create: () => Promise<unknown>,
): Promise<void> {
  try {
    await create();
  } catch (error) {
    throw new Error(
      `Could not use directory "${path}" (${messageOf(error)}): ` +
        `set ${setting} to a directory that the node's user can create or write to`,
      { cause: error },
    );
  }
}
