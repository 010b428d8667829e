import { join } from "node:path";
import {
  cwdOf,
  readProcessStat,
  readTextFileIfExists,
  removeIfThere,
} from "../../base/mod.ts";
import { InstanceError } from "./errors.ts";
import type { InstanceContext } from "./instance_context.ts";
import type { Postmaster } from "./types.ts";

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

/** The index of the status line in postmaster.pid. */
const STATUS_LINE = 7;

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
