/**
 * How commands on a node's machine work beside the node's process.
 *
 * A command locks the data directory for as long as it works. A node needs the same lock to start, so a service
 * manager cannot start the node in between. A running node holds a second lock, on its pid file. The kernel releases
 * both locks when their holder dies.
 *
 * @module
 */
import { dirname, join } from "node:path";
import {
  findAccount,
  nullIfMissing,
  type OsAccount,
  pollUntil,
  readProcessStat,
  setNice,
  systemClock,
  writeAll,
} from "../../../base/mod.ts";
import {
  findUntrustedFile,
  isConfigRootOnly,
  privilegedPortSettings,
  type ValidConfig,
} from "../../members/host_checks.ts";
import { keepThreadModuleReadable } from "../../router/loop/thread_module.ts";
import type { NodeConfig } from "../config/node_config.ts";
import { logger } from "../observe/logger.ts";
import { createConfiguredDirectory } from "./data_directory.ts";
import { chownEmptyDirectory, makeDirectoryFor } from "./root_files.ts";
import { becomeUser, raiseHardFileLimit } from "./user.ts";

const PID_FILE = "pgraft.pid";
const LOCK_POLL_MS = 20;
/** Covers a fast shutdown of PostgreSQL, which may take a minute. */
const STOP_TIMEOUT_MS = 90_000;
const LOG = logger("node");
/** File descriptors needed besides the two for each router session. */
const OTHER_FILES = 4096;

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

/** Options of {@linkcode dropRootPrivileges}. */
interface DropRootOptions {
  /** Whether the node will run. If not, nothing is created or changed. */
  readonly runs: boolean;
}

/**
 * Does the setup that needs root, then switches the process to `os_user` permanently. After that, no file, link or
 * program of that user can cause an action as root.
 *
 * @param loaded The node's configuration, as root reads it.
 * @param options Whether the node will run.
 * @throws {Error} When there is no such user, or the system does not allow it.
 */
export async function dropRootPrivileges(
  loaded: ValidConfig,
  { runs }: DropRootOptions,
): Promise<void> {
  const { config } = loaded;
  const account = nodeAccount(config.postgresql.osUser);
  const { name, uid, gid, home } = account;
  // A user who can write the configuration could choose the account that pgraft runs as.
  const open = await findUntrustedFile(loaded, { uids: [0, uid], gids: [gid] });
  if (open !== null) throw new Error(open);
  if (runs) {
    raiseHardFileLimit(2 * config.router.maxConnections + OTHER_FILES);
    raisePriority(config.node.nice);
    // If os_user can edit the paths, root must not give that user ownership of them.
    if (await isConfigRootOnly(loaded)) await makeDirectories(config, account);
  }
  const findProgram = keepThreadModuleReadable();
  becomeUser(account, { lowPorts: privilegedPortSettings(config).length > 0 });
  findProgram();
  // Set the environment as a login does, so that programs use this user's home directory.
  Deno.env.set("HOME", isDirectory(home) ? home : config.node.dataDir);
  Deno.env.set("USER", name);
  Deno.env.set("LOGNAME", name);
}

/** Looks up the user that root becomes. Throws if it is missing or is root. */
export function nodeAccount(name: string): OsAccount {
  const account = findAccount(name);
  if (account === null) {
    throw new Error(
      `There is no user ${name}, as which pgraft and PostgreSQL run when root starts them: ` +
        `make it with useradd --system ${name}, or set os_user in [postgresql]`,
    );
  }
  if (account.uid !== 0) return account;
  throw new Error(
    `PostgreSQL refuses to run as "${name}", which is root, and so does pgraft: set os_user to an ordinary user, such as postgres`,
  );
}

async function makeDirectories(
  { node, postgresql }: NodeConfig,
  account: OsAccount,
): Promise<void> {
  await createConfiguredDirectory(
    "data_dir in [node]",
    node.dataDir,
    async () => {
      if (await makeDirectoryFor(node.dataDir, account)) return;
      await chownEmptyDirectory(node.dataDir, account);
    },
  );
  if (!postgresql.managed) return;
  // The data directory is created under a temporary name in its parent, then renamed.
  const { dataDir } = postgresql;
  await createConfiguredDirectory(
    "data_dir in [postgresql]",
    dataDir,
    () => makeDirectoryFor(dirname(dataDir), account),
  );
}

function isDirectory(path: string): boolean {
  try {
    return Deno.statSync(path).isDirectory;
  } catch {
    return false;
  }
}
