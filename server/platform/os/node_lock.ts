/**
 * Coordinates a node's process with the commands that run on its machine.
 *
 * A command locks the data directory for as long as it works. A node needs the same lock to start, so a service manager
 * cannot start the node in between. A running node holds a second lock, on its PID file. The kernel releases both locks
 * when their holder dies.
 *
 * @module
 */
import { join } from "node:path";
import { nullIfMissing, nullIfSystemError, pause, readProcessStat, systemClock, writeAll } from "../../../base/mod.ts";

/** Holds two lines: the node's process ID, and the start time of that process. */
const PID_FILE = "pgraft.pid";
/** The argument of `lock` and `tryLock` that asks for an exclusive lock. */
const EXCLUSIVE = true;
const LOCK_POLL_MS = 20;
/** Covers a fast shutdown of PostgreSQL, which may take a minute. */
const STOP_TIMEOUT_MS = 90_000;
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

/** Takes an exclusive lock; false if `signal` aborts first. It polls, because a blocking wait cannot be aborted. */
async function waitForLock(file: Deno.FsFile, signal: AbortSignal): Promise<boolean> {
  do {
    if (await file.tryLock(EXCLUSIVE)) return true;
    await pause(systemClock(), LOCK_POLL_MS, signal);
  } while (!signal.aborted);
  return false;
}

/**
 * Locks a node's data directory.
 *
 * @param signal Ends the wait for another holder.
 * @returns The lock; null if the directory cannot be opened, as before a node's first start.
 */
export async function lockDataDirectory(directory: string, signal: AbortSignal): Promise<Disposable | null> {
  const file = await Deno.open(directory).catch(nullIfSystemError);
  if (file === null) return null;
  if (await waitForLock(file, signal)) return file;
  file.close();
  throw new Deno.errors.Busy(`Another pgraft command is using ${directory}: wait for it to finish`);
}

/** Records this process as the running node until the result is disposed of. The caller holds the Raft log's lock. */
export async function holdPidFile(directory: string): Promise<Disposable> {
  // The file is overwritten in place, so that a node can start on a full disk.
  const file = await Deno.open(join(directory, PID_FILE), { write: true, create: true, mode: 0o600 });
  try {
    await file.lock(EXCLUSIVE);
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
  return file !== null && !await file.tryLock(EXCLUSIVE);
}

/**
 * Signals the running node, and waits until it has closed its files. Returns whether a node was running. The caller
 * holds the data directory's lock.
 */
export async function signalNode(directory: string, request: StopRequest): Promise<boolean> {
  const path = join(directory, PID_FILE);
  using file = await nullIfMissing(Deno.open(path));
  if (file === null) return false;

  const isUnlocked = await file.tryLock(EXCLUSIVE);

  const [pid, startTime] = (await Deno.readTextFile(path)).split("\n");
  if (!isProcessAlive(Number(pid), startTime)) {
    // Without a lock the file is stale. With one, its holder is a process that is not visible from here.
    if (isUnlocked) return false;
    throw new Error(
      `The node in ${directory} is running in another container or on another host: run this command there`,
    );
  }
  // A live process without the lock is still suspended by an earlier command.
  if (isUnlocked && request === "suspend") return true;

  Deno.kill(Number(pid), STOP_SIGNALS[request]);
  if (await waitForLock(file, AbortSignal.timeout(STOP_TIMEOUT_MS))) return true;
  throw new Error(`The node (process ${pid}) did not stop within ${STOP_TIMEOUT_MS / 1000} s: see its log`);
}

/** The start time tells the node from an unrelated process that has reused its PID. A zombie counts as dead. */
function isProcessAlive(pid: number, startTime: string | undefined): boolean {
  const stat = readProcessStat(pid);
  return stat !== null && stat.state !== "Z" && stat.startTime === startTime;
}
