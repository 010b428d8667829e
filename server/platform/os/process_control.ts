/**
 * How commands on a node's machine work beside the node's process.
 *
 * A command locks the data directory for as long as it works. A node needs the same lock to start, so a service
 * manager cannot start the node in between. A running node holds a second lock, on its pid file. The kernel releases
 * both locks when their holder dies.
 *
 * @module
 */
import { join } from "node:path";
import {
  nullIfMissing,
  pollUntil,
  readProcessStat,
  setNice,
  systemClock,
  writeAll,
} from "../../../base/mod.ts";
import { logger } from "../observe/logger.ts";

const PID_FILE = "pgraft.pid";
const LOCK_POLL_MS = 20;
/** Covers a fast shutdown of PostgreSQL, which may take a minute. */
const STOP_TIMEOUT_MS = 90_000;
const LOG = logger("node");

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

async function waitForLock(
  file: Deno.FsFile,
  signal: AbortSignal,
): Promise<boolean> {
  const isLocked = async (): Promise<true | null> =>
    await file.tryLock(true) || null;
  const limits = { clock: systemClock(), timeoutMs: Infinity, signal };
  return await pollUntil(isLocked, { ...limits, everyMs: LOCK_POLL_MS }) ??
    false;
}

/**
 * Locks a node's data directory.
 *
 * @param directory The data directory.
 * @param signal Ends the wait for another holder.
 * @returns The lock; null if the directory cannot be opened, as before a node's first start.
 */
export async function lockDataDirectory(
  directory: string,
  signal: AbortSignal,
): Promise<Disposable | null> {
  const file = await Deno.open(directory).catch(() => null);
  if (file === null || await waitForLock(file, signal)) return file;
  file.close();
  throw new Deno.errors.Busy(
    `Another pgraft command is working in ${directory}: let it finish first`,
  );
}

/** Records this process as the running node until the result is disposed of. The caller holds the Raft log's lock. */
export async function holdPidFile(directory: string): Promise<Disposable> {
  // The file is overwritten in place, so that a node can start on a full disk.
  const file = await Deno.open(join(directory, PID_FILE), {
    write: true,
    create: true,
    mode: 0o600,
  });
  try {
    await file.lock(true);
    const text = `${Deno.pid}\n${readProcessStat(Deno.pid)?.startTime}\n`;
    await writeAll(file, new TextEncoder().encode(text));
    await file.truncate(text.length);
    return file;
  } catch (error) {
    file.close();
    throw error;
  }
}

/**
 * Signals the running node, and waits until it has closed its files. The caller holds the data directory's lock.
 *
 * @returns Whether a node was running.
 */
export async function signalNode(
  directory: string,
  request: StopRequest,
): Promise<boolean> {
  const path = join(directory, PID_FILE);
  using file = await nullIfMissing(Deno.open(path));
  if (file === null) return false;
  const isUnlocked = await file.tryLock(true);
  const [pid, startTime] = (await Deno.readTextFile(path)).split("\n");
  const process = readProcessStat(Number(pid));
  if (!process || process.state === "Z" || process.startTime !== startTime) {
    if (isUnlocked) return false;
    throw new Error(
      `The node in ${directory} runs in another container or on another machine: run this command there`,
    );
  }
  // A live process without the lock is still suspended by an earlier command.
  if (isUnlocked && request === "suspend") return true;
  Deno.kill(Number(pid), STOP_SIGNALS[request]);
  if (await waitForLock(file, AbortSignal.timeout(STOP_TIMEOUT_MS))) {
    return true;
  }
  throw new Error(
    `The node (process ${pid}) did not stop within ${
      STOP_TIMEOUT_MS / 1000
    } s: see its log`,
  );
}

/**
 * Raises the scheduling priority of all threads of this process. Failover must not queue behind PostgreSQL's
 * backends: hundreds of them wake at once when the postmaster dies.
 *
 * @param nice The value as in nice(1); 0 changes nothing.
 */
export function raisePriority(nice: number): void {
  if (nice === 0) return;
  const refused = setNice(nice);
  if (refused !== null) {
    return LOG.info(
      "This node may not raise its scheduling priority, so PostgreSQL's sessions can delay it: " +
        "grant it CAP_SYS_NICE, or set nice = 0 in [node]",
      { why: refused },
    );
  }
  for (const { name } of Deno.readDirSync("/proc/self/task")) {
    setNice(nice, Number(name));
  }
  raiseSession(nice);
}

/**
 * With autogroup scheduling the kernel shares CPU between sessions, and each PostgreSQL backend is its own session.
 * Raise ours only if this process leads it, as a service does: a terminal's session has other processes.
 */
function raiseSession(nice: number): void {
  if (readProcessStat(Deno.pid)?.session !== Deno.pid) return;
  try {
    Deno.writeTextFileSync("/proc/self/autogroup", String(nice));
  } catch {
    // The kernel has no autogroup scheduling.
  }
}
