/**
 * A node's data directory. Its file `format` has the feature level, which covers every file in there.
 *
 * @module
 */
import { join } from "node:path";
import {
  listNames,
  messageOf,
  nullIfMissing,
  pollUntil,
  readProcessStat,
  systemClock,
  writeAll,
  writePrivateFile,
} from "../../../base/mod.ts";
import { type Level, LEVELS, NO_LEVEL, whyUnfit } from "./level.ts";

const FILE = "format";
/** The folders that hold a node's state. Either may be a disk of its own. */
const STATE_FOLDERS = ["raft", "ha"];
/** The directory of the backlog, in the node's own. */
export const BACKLOG_DIRECTORY = "wal_backlog";
const PID_FILE = "pgraft.pid";
const LOCK_POLL_MS = 20;
/** Covers a fast shutdown of PostgreSQL, which may take a minute. */
const STOP_TIMEOUT_MS = 90_000;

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

// How commands on a node's machine work beside the node's process.
//
// A command locks the data directory for as long as it works. A node needs the same lock to start, so a service
// manager cannot start the node in between. A running node holds a second lock, on its pid file. The kernel releases
// both locks when their holder dies.

/** The signal for each thing that a command can request of a running node. */
export const STOP_SIGNALS = {
  /** Exit. PostgreSQL stops or keeps running as `on_stop` says. */
  stop: "SIGTERM",
  /** Hand the primary role over, stop PostgreSQL, and exit. */
  stop_postgres: "SIGQUIT",
  /** Close the data directory, and start again in the same process once the directory is unlocked. */
  suspend: "SIGUSR2",
} as const;

/** A key of {@linkcode STOP_SIGNALS}. */
export type StopRequest = keyof typeof STOP_SIGNALS;

async function waitForLock(file: Deno.FsFile, signal: AbortSignal): Promise<boolean> {
  const isLocked = async (): Promise<true | null> => await file.tryLock(true) || null;
  const limits = { clock: systemClock(), timeoutMs: Infinity, signal };
  return await pollUntil(isLocked, { ...limits, everyMs: LOCK_POLL_MS }) ?? false;
}

/**
 * Locks a node's data directory.
 *
 * @param signal Ends the wait for another holder.
 * @returns The lock; null if the directory cannot be opened, as before a node's first start.
 */
export async function lockDataDirectory(directory: string, signal: AbortSignal): Promise<Disposable | null> {
  const file = await Deno.open(directory).catch(() => null);
  if (file === null || await waitForLock(file, signal)) return file;
  file.close();
  throw new Deno.errors.Busy(`Another pgraft command is working in ${directory}: let it finish first`);
}

/** Records this process as the running node until the result is disposed of. The caller holds the Raft log's lock. */
export async function holdPidFile(directory: string): Promise<Disposable> {
  // The file is overwritten in place, so that a node can start on a full disk.
  const file = await Deno.open(join(directory, PID_FILE), { write: true, create: true, mode: 0o600 });
  try {
    await file.lock(true);
    const text = `${Deno.pid}\n${readProcessStat(Deno.pid)?.startTime}\n`;
    await writeAll(file, text);
    await file.truncate(text.length);
    return file;
  } catch (error) {
    file.close();
    throw error;
  }
}

/** Whether a node runs, also in another container. The caller holds the data directory's lock. */
export async function isNodeRunning(directory: string): Promise<boolean> {
  using file = await nullIfMissing(Deno.open(join(directory, PID_FILE)));
  return file !== null && !await file.tryLock(true);
}

/**
 * Signals the running node, and waits until it has closed its files. Returns whether a node was running. The caller
 * holds the data directory's lock.
 */
export async function signalNode(directory: string, request: StopRequest): Promise<boolean> {
  const path = join(directory, PID_FILE);
  using file = await nullIfMissing(Deno.open(path));
  if (file === null) return false;
  const isUnlocked = await file.tryLock(true);
  const [pid, startTime] = (await Deno.readTextFile(path)).split("\n");
  const process = readProcessStat(Number(pid));
  if (!process || process.state === "Z" || process.startTime !== startTime) {
    if (isUnlocked) return false;
    throw new Error(`The node in ${directory} runs in another container or on another machine: run this command there`);
  }
  // A live process without the lock is still suspended by an earlier command.
  if (isUnlocked && request === "suspend") return true;
  Deno.kill(Number(pid), STOP_SIGNALS[request]);
  if (await waitForLock(file, AbortSignal.timeout(STOP_TIMEOUT_MS))) return true;
  throw new Error(`The node (process ${pid}) did not stop within ${STOP_TIMEOUT_MS / 1000} s: see its log`);
}
