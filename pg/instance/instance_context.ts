import { basename, dirname, join } from "node:path";
import {
  canChange,
  type Clock,
  currentUserAndGroup,
  pathExists,
  pause,
  sendSignal,
  systemClock,
} from "../../base/mod.ts";
import { type Connections, createConnections } from "./connection.ts";
import { InstanceError, makePrivate } from "./errors.ts";
import { readRules } from "./hba_rules.ts";
import {
  createDataDirProcesses,
  type DataDirProcesses,
  isLoginLocked,
  pidsIn,
  titleOf,
} from "./processes.ts";
import { type TlsState, writeTlsFiles } from "./tls.ts";
import type {
  InstanceLog,
  InstanceOptions,
  Postmaster,
  UserRules,
} from "./types.ts";
import type { WalReader } from "./wal_reader.ts";

/** The kernel's bound on a socket's path is 108 with its closing zero. */
const MAX_SOCKET_PATH_BYTES = 106;
const LONGEST_SOCKET_NAME = ".s.PGSQL.65535.lock";
const PUBLIC_SOCKET_DIR = "/var/run/postgresql";
/** The default interval at which PostgreSQL is polled. */
export const INSTANCE_POLL_MS = 5;
/** The process title of a backend that waits for a network client to authenticate. */
const UNPROVEN = /\(\d+\) authentication$/;
/** How long a terminated backend needs to free its connection slot. */
const LEAVE_MS = 20;

/** The resolved paths and shared state of an instance. */
export interface InstanceContext {
  readonly options: InstanceOptions;
  readonly clock: Clock;
  /** As /proc shows it. */
  readonly dataDir: string;
  readonly runDir: string;
  /** Every socket directory, ours first. */
  readonly socketDirs: readonly string[];
  readonly passFile: string;
  /** The role that the password file is for; empty until it is written. */
  readonly login: { user: string };
  readonly serverLog: string;
  /** Resolves when the last log rotation is done. */
  readonly logTurn: { last: Promise<unknown> };
  /** The OS user of this process. */
  readonly ownUser: string;
  readonly connections: Connections;
  /** The users' parameters in force. */
  readonly parameters: { current: ReadonlyMap<string, string> };
  /** The users' rules for pg_hba. */
  readonly rules: UserRules;
  readonly tls: TlsState;
  /** What was last rendered, for R27. */
  readonly rendered: { settings: ReadonlyMap<string, string> };
  readonly occupants: DataDirProcesses;
  /** The postmaster that was found last, once it listens. */
  readonly postmaster: { last: Postmaster | null };
  /** The search for the end of WAL, which goes on from call to call. */
  readonly walSearch: { last: { run: string; reader: WalReader } | null };
  /** The default of `max_slot_wal_keep_size`; null until the disk is measured (R41). */
  readonly retention: { bytes: number | null };
  /** The agent's own write to the data disk, while it has not returned. */
  readonly diskProbe: { pending: Promise<void> | null };
  /** Custom placeholder settings that PostgreSQL only displays. */
  readonly placeholders: { settings: ReadonlyMap<string, string> };
}

/** Resolves the data directory. Its parent must be writable, because new data is staged there and renamed. */
async function findDataDir(path: string): Promise<string> {
  const parent = dirname(path);
  try {
    await Deno.mkdir(parent, { recursive: true });
  } catch (error) {
    if (!(error instanceof Deno.errors.PermissionDenied)) throw error;
  }
  const problem = dataDirParentProblem(path);
  if (problem !== null) throw new InstanceError("bad_directory", problem);
  return await pathExists(path)
    ? await Deno.realPath(path)
    : join(await Deno.realPath(parent), basename(path));
}

/** Why a directory of data could not be replaced where it is; null where it could. */
export function dataDirParentProblem(dataDir: string): string | null {
  const parent = dirname(dataDir);
  if (canChange(parent)) return null;
  const { user } = currentUserAndGroup();
  return `"${dataDir}" is replaced as a whole when it is cloned, and ${user} can't make directories in "${parent}": ` +
    `chown ${user} "${parent}", or choose a directory in one that is ${user}'s`;
}

async function fallbackSocketDir(
  runDir: string,
): Promise<string> {
  const bytes = new TextEncoder().encode(runDir);
  const hash = new Uint8Array(await crypto.subtle.digest("SHA-256", bytes));
  const path = `/tmp/pgraft-${hash.slice(0, 8).toHex()}`;
  try {
    await Deno.mkdir(path, { mode: 0o700 });
  } catch (error) {
    if (!(error instanceof Deno.errors.AlreadyExists)) throw error;
  }
  // Any user can create files and links in /tmp. Accept only a private directory of our own, which others cannot
  // replace.
  const { isDirectory, uid, mode } = await Deno.lstat(path);
  if (isDirectory && uid === Deno.uid() && ((mode ?? 0) & 0o077) === 0) {
    return path;
  }
  throw new InstanceError(
    "bad_directory",
    `"${path}", needed since "${runDir}" is too long for a socket, was made by another user, or others can enter it: remove it, or choose a shorter directory`,
  );
}

async function socketDirOf(
  runDir: string,
): Promise<string> {
  const path = join(runDir, LONGEST_SOCKET_NAME);
  const bytes = new TextEncoder().encode(path).length;
  return bytes <= MAX_SOCKET_PATH_BYTES
    ? runDir
    : await fallbackSocketDir(runDir);
}

/** Makes the run directory and finds the real paths. */
export async function prepareInstanceContext(
  options: InstanceOptions,
  onConnectionLost: () => void,
): Promise<InstanceContext> {
  if (Deno.uid() === 0) {
    throw new InstanceError(
      "is_root",
      "Root runs no PostgreSQL, and touches nothing of it: its user could have prepared what is there",
    );
  }
  const clock = options.clock ?? systemClock();
  const dataDir = await findDataDir(options.dataDir);
  await makePrivate(options.runDir);
  const runDir = await Deno.realPath(options.runDir);
  const tls: TlsState = { fault: null };
  await writeTlsFiles(options, tls);
  const socketDir = await socketDirOf(runDir);
  return {
    options,
    clock,
    dataDir,
    runDir,
    socketDirs: [
      socketDir,
      ...options.hasPublicSocket && canChange(PUBLIC_SOCKET_DIR)
        ? [PUBLIC_SOCKET_DIR]
        : [],
    ],
    passFile: join(runDir, "passfile"),
    login: { user: "" },
    serverLog: join(runDir, "server.log"),
    logTurn: { last: Promise.resolve() },
    ownUser: currentUserAndGroup().user,
    connections: createConnections({
      clock,
      socketPath: join(socketDir, `.s.PGSQL.${options.listen.port}`),
      user: options.superuser,
      onLost: onConnectionLost,
      makeRoom: () => terminateUnauthenticated(dataDir, clock, options.log),
      isLoginLocked: (user, database) => isLoginLocked(dataDir, user, database),
    }),
    parameters: { current: options.parameters },
    rules: await readRules(options, runDir),
    tls,
    rendered: { settings: new Map() },
    occupants: createDataDirProcesses(dataDir),
    postmaster: { last: null },
    walSearch: { last: null },
    retention: { bytes: null },
    diskProbe: { pending: null },
    placeholders: { settings: new Map() },
  };
}

/**
 * Frees connection slots on a full server. Any client holds one while it authenticates, even one reserved for
 * superusers. The affected clients must retry.
 *
 * @param dataDir The server's directory.
 * @param clock The clock for the pause.
 * @param log Logs the terminations.
 * @returns Whether there may be room now.
 */
async function terminateUnauthenticated(
  dataDir: string,
  clock: Clock,
  log: InstanceLog,
): Promise<boolean> {
  const pids = pidsIn(dataDir).filter((pid) => UNPROVEN.test(titleOf(pid)));
  if (pids.length === 0) return false;
  for (const pid of pids) sendSignal(pid, "SIGTERM");
  log(
    "warning",
    "PostgreSQL had no free connection slot: unauthenticated connections were terminated",
    { logins: pids.length },
  );
  await pause(clock, LEAVE_MS);
  return true;
}
