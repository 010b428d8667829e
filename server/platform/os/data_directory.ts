/**
 * The format number of a node's data directory. It covers every file in there, and is the one of the Raft log.
 *
 * @module
 */
import { join } from "node:path";
import { listNames, messageOf, writePrivateFile } from "../../../base/mod.ts";
import { FORMAT_VERSION } from "../../../raft/log/mod.ts";

const FILE = "format";
/** The folders that hold a node's state. Either may be a disk of its own. */
const STATE_FOLDERS = ["raft", "ha"];
/** The directory of the backlog, in the node's own. */
export const BACKLOG_DIRECTORY = "wal_backlog";

function isMarked(directory: string): Promise<boolean> {
  return Deno.lstat(join(directory, FILE)).then(() => true, () => false);
}

function earlierCommit(directory: string): Error {
  return new Error(
    `${directory} was written by an earlier commit of pgraft, whose format this one cannot read: run that commit, or choose an empty data_dir in [node]`,
  );
}

/** Refuses a directory with state and without a format number. It opens no file, so root may call it. */
export async function refuseUnmarkedDirectory(
  directory: string,
): Promise<void> {
  for (const folder of STATE_FOLDERS) {
    // What keeps the node from using the folder is reported when it tries.
    const names = await listNames(join(directory, folder)).catch(() => []);
    const hasState = names.some((name) => name !== "lost+found");
    if (hasState && !await isMarked(directory)) throw earlierCommit(directory);
  }
}

/** Refuses a directory that is neither new nor of this program's format. Changes nothing. */
export async function refuseOtherFormat(directory: string): Promise<void> {
  if (!await isMarked(directory)) {
    return await refuseUnmarkedDirectory(directory);
  }
  const path = join(directory, FILE);
  const text = (await Deno.readTextFile(path)).trim();
  if (!/^\d{1,9}$/.test(text)) {
    throw new Error(
      `${path} holds no format number: put a copy of it back, or choose an empty data_dir in [node]`,
    );
  }
  const format = Number(text);
  if (format < FORMAT_VERSION) throw earlierCommit(directory);
  if (format === FORMAT_VERSION) return;
  throw new Error(
    `${directory} was written by a newer pgraft, in format ${format} instead of ${FORMAT_VERSION}: run that version`,
  );
}

/** Creates a node's directory with its format number, unless it has one. Call it before any state is written. */
export async function markDirectory(directory: string): Promise<void> {
  await refuseOtherFormat(directory);
  if (await isMarked(directory)) return;
  await Deno.mkdir(directory, { recursive: true, mode: 0o700 });
  await writePrivateFile(join(directory, FILE), `${FORMAT_VERSION}\n`);
}

/**
 * Creates a configured directory, and names the setting if that fails. The system's error alone may name a path that
 * the operator never wrote.
 *
 * @param setting Such as `data_dir in [node]`.
 * @param path The value of the setting.
 * @param make Makes the directory.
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
      `"${path}" can't be this node's directory (${
        messageOf(error)
      }): set ${setting} to one that its user may make or write`,
      { cause: error },
    );
  }
}
