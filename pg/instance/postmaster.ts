import { join } from "node:path";
import {
  cwdOf,
  messageOf,
  pathExists,
  readProcessStat,
  readTextFileIfExists,
  removeIfThere,
} from "../../base/mod.ts";
import { InstanceError } from "./errors.ts";
import type { InstanceContext } from "./instance_context.ts";
import type { Postmaster } from "./types.ts";

/** The index of the status line in postmaster.pid. */
const STATUS_LINE = 7;
/** The default size at which the server log is rotated. */
const MAX_LOG_BYTES = 16 * 1024 * 1024;
/** The default number of log files, including the current one. */
const LOG_FILES = 5;
const CHUNK_BYTES = 64 * 1024;

function pidFile(context: InstanceContext): string {
  return join(context.dataDir, "postmaster.pid");
}

/**
 * Finds the data directory's postmaster, even if pgraft did not start it. The result is cached while that process
 * lives.
 */
export async function findPostmaster(
  context: InstanceContext,
): Promise<Postmaster | null> {
  const { last } = context.postmaster;
  if (last !== null && isStill(context, last)) return last;
  context.postmaster.last = null;
  const text = await readTextFileIfExists(pidFile(context));
  const [first = "", , , port = "", socketDir = ""] = (text ?? "").split("\n");
  // A minus stands before the pid of a server in single-user mode.
  const pid = parseInt(first, 10);
  if (!(pid > 0) || cwdOf(pid) !== context.dataDir) return null;
  // A server writes and recycles WAL, so what was read before it started is out of date.
  context.walSearch.last = null;
  const stat = readProcessStat(pid);
  if (stat === null) return null;
  const { startTime } = stat;
  const found = {
    pid,
    startTime,
    isForeign: isForeign(context, port, socketDir),
  };
  if (socketDir !== "") context.postmaster.last = found;
  return found;
}

/**
 * The status in postmaster.pid: `starting`, `ready`, or `standby` for recovery without connections. Unlike a refused
 * connection, reading it costs the server nothing.
 *
 * @param pid The expected postmaster; the result is null for any other.
 */
export async function readPostmasterStatus(
  context: InstanceContext,
  pid: number,
): Promise<string | null> {
  const lines = (await readTextFileIfExists(pidFile(context)) ?? "").split(
    "\n",
  );
  if (Number(lines[0]) !== pid) return null;
  return lines[STATUS_LINE]?.trim() ?? null;
}

function isStill(
  { dataDir }: InstanceContext,
  { pid, startTime }: Postmaster,
): boolean {
  return cwdOf(pid) === dataDir &&
    readProcessStat(pid)?.startTime === startTime;
}

/** Port and first socket directory stand in the pid file once it listens. */
function isForeign(
  { options, socketDirs }: InstanceContext,
  port: string,
  socketDir: string,
): boolean {
  if (socketDir === "") return false;
  return Number(port) !== options.listen.port || socketDir !== socketDirs[0];
}

/**
 * Removes a killed server's pid file and sockets (R23). The caller has seen that no process is left. Does nothing if
 * a server has started since.
 */
export async function removeStaleFiles(
  context: InstanceContext,
): Promise<void> {
  if (await findPostmaster(context) !== null) return;
  await removeIfThere(pidFile(context));
  for (const dir of context.socketDirs) {
    const socket = join(dir, `.s.PGSQL.${context.options.listen.port}`);
    const lock = await readTextFileIfExists(`${socket}.lock`);
    // The second line names the data directory: another server's socket is not ours to remove.
    if (lock?.split("\n")[1] !== context.dataDir) continue;
    await removeIfThere(socket);
    await removeIfThere(`${socket}.lock`);
  }
}

/** Like {@linkcode findPostmaster}, but throws if none runs. */
export async function requirePostmaster(
  context: InstanceContext,
): Promise<Postmaster> {
  const postmaster = await findPostmaster(context);
  if (postmaster !== null) return postmaster;
  throw new InstanceError(
    "no_connection",
    `No PostgreSQL runs in "${context.dataDir}": start it`,
  );
}

/**
 * Detects a postmaster's exit as its children do, by the end of its death-watch pipe. A closed session would show it
 * too, but may be the last of hundreds to end.
 *
 * @param pid The postmaster.
 * @returns True when the postmaster exits; false at once if the pipe is unavailable.
 */
export async function waitForPostmasterExit(pid: number): Promise<boolean> {
  const path = findPipe(pid);
  if (path === null) return false;
  try {
    using pipe = await Deno.open(path);
    // Nobody ever writes to it.
    return await pipe.read(new Uint8Array(1)) === null;
  } catch {
    return false;
  }
}

/** Finds the read end of the one pipe whose two ends the postmaster holds. */
function findPipe(pid: number): string | null {
  const ends = new Map<string, string[]>();
  try {
    for (const { name } of Deno.readDirSync(`/proc/${pid}/fd`)) {
      const target = targetOf(pid, name);
      if (!target?.startsWith("pipe:")) continue;
      ends.set(target, [...ends.get(target) ?? [], name]);
    }
    const whole = [...ends.values()].filter(({ length }) => length === 2);
    const [both] = whole;
    if (!both || whole.length > 1) return null;
    const reading = both.find((name) => isForReading(pid, name));
    return reading === undefined ? null : `/proc/${pid}/fd/${reading}`;
  } catch {
    // It has ended, or is another user's.
    return null;
  }
}

/** The target of a file descriptor; null if it was closed, as happens with each new connection. */
function targetOf(pid: number, name: string): string | null {
  try {
    return Deno.readLinkSync(`/proc/${pid}/fd/${name}`);
  } catch {
    return null;
  }
}

/** The lowest bits of a file's flags, in octal: 0 for reading only. */
function isForReading(pid: number, name: string): boolean {
  const text = Deno.readTextFileSync(`/proc/${pid}/fdinfo/${name}`);
  const [, flags] = /^flags:\s*(\d+)$/m.exec(text) ?? [];
  return flags !== undefined && (parseInt(flags, 8) & 3) === 0;
}

/**
 * Rotates a large server log; `server.log.1` is the newest archive. PostgreSQL keeps the file open, so it is copied
 * and truncated. Lines written between the two steps are lost.
 *
 * @param context The instance.
 * @returns Whether the log was rotated.
 */
export async function rotateLog(context: InstanceContext): Promise<boolean> {
  const turn = context.logTurn;
  const mine = turn.last.then(() => rotate(context));
  turn.last = mine.catch(() => {});
  return await mine;
}

/** Creates the log file if needed and returns its size. */
export async function openLog(context: InstanceContext): Promise<number> {
  await rotateLog(context);
  const { serverLog } = context;
  using file = await Deno.open(serverLog, {
    append: true,
    create: true,
    mode: 0o600,
  });
  return (await file.stat()).size;
}

async function rotate(context: InstanceContext): Promise<boolean> {
  const { serverLog, options } = context;
  const { maxBytes = MAX_LOG_BYTES, files = LOG_FILES } = options.serverLog ??
    {};
  if (!await pathExists(serverLog)) return false;
  const { size } = await Deno.stat(serverLog);
  if (size <= maxBytes) return false;
  try {
    if (files > 1) await putAside(context, files);
  } catch (error) {
    // A log without bound would fill the disk that the data is on.
    options.log(
      "warning",
      `What "${serverLog}" held is given up, it could not be put aside: ${
        messageOf(error)
      }`,
    );
  }
  await Deno.truncate(serverLog, 0);
  return true;
}

async function putAside(
  context: InstanceContext,
  files: number,
): Promise<void> {
  const { serverLog } = context;
  const draft = `${serverLog}.pgraft-new`;
  // The oldest goes first, which makes room for the copy.
  await removeIfThere(`${serverLog}.${files - 1}`);
  try {
    await removeIfThere(draft);
    await copy(serverLog, draft);
    for (let number = files - 2; number >= 1; number--) {
      const from = `${serverLog}.${number}`;
      if (await pathExists(from)) {
        await Deno.rename(from, `${serverLog}.${number + 1}`);
      }
    }
    await Deno.rename(draft, `${serverLog}.1`);
  } finally {
    await removeIfThere(draft);
  }
}

/** Copies a growing file until a read reaches its end. */
async function copy(from: string, to: string): Promise<void> {
  using source = await Deno.open(from);
  using target = await Deno.open(to, {
    write: true,
    createNew: true,
    mode: 0o600,
  });
  const chunk = new Uint8Array(CHUNK_BYTES);
  for (;;) {
    const count = await source.read(chunk);
    if (count === null) return;
    for (let at = 0; at < count;) {
      at += await target.write(chunk.subarray(at, count));
    }
  }
}
