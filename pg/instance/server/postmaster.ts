import { join } from "node:path";
import {
  inOwnSession,
  messageOf,
  Mutex,
  nullIfClosed,
  nullIfMissing,
  pathExists,
  readCpuWaitMs,
  readProcessStat,
  readTextFileIfExists,
  removeIfThere,
  sendSignal,
  writeAll,
} from "../../../base/mod.ts";
import { encodeSslRequest } from "../../protocol/mod.ts";
import type { DataDir, InstanceOptions } from "../host/data_dir.ts";
import { writeDurably } from "../host/disk.ts";
import { InstanceError } from "../host/errors.ts";
import {
  childEnvironment,
  feed,
  holdsWithin,
  isPostgresIn,
  KILL_TIMEOUT_MS,
  lastLines,
  Occupants,
  postgresPidsIn,
  SERVER_PROGRAMS,
  settleWithin,
} from "../host/processes.ts";
import type { Wal } from "../wal/wal.ts";

/** The index of the status line in postmaster.pid. */
const STATUS_LINE = 7;
/** The default size at which the server log is rotated. */
const MAX_LOG_BYTES = 16 * 1024 * 1024;
/** The default number of log files, including the current one. */
const LOG_FILES = 5;
const CHUNK_BYTES = 64 * 1024;
const READY_TIMEOUT_MS = 5_000;
const STEP_MS = 100;
/** How long PostgreSQL may take to stop by itself before it is killed. */
const STOP_STEPS = 20;

/** In the run directory. It holds the token of the one agent whose guard may act. */
export const GUARD_TAKEOVER_FILE = "guard.takeover";
const GUARD_TOKEN = crypto.randomUUID();

/**
 * Blocks on stdin, which closes when the agent dies. Unless another agent writes its token within the grace period, it
 * stops the server that it was started for (R8).
 *
 * The `postgres` processes in the data directory belong to that server while its postmaster runs, or while
 * postmaster.pid names it after a crash. `survivors` checks this after listing them, so the list never includes a later
 * server. Field 22 of /proc/PID/stat is the start time, which detects a reused PID.
 */
const GUARD_SCRIPT = `
token=$1 file=$2 data=$3 grace=$4 quit_steps=$5 pid=$6 start_time=$7
taken() { read -r now <"$file" && [ "$now" != "$token" ]; }
inside() { [ "/proc/$1/cwd" -ef "$data" ]; }
running() { inside "$pid" && read -r stat <"/proc/$pid/stat" && set -- $stat && [ "\${22}" = "$start_time" ]; }
crashed() { ! inside "$pid" && read -r owner <"$data/postmaster.pid" && [ "$owner" = "$pid" ]; }
survivors() {
  found=
  for each in /proc/[0-9]*; do
    each=\${each#/proc/}
    inside "$each" && read -r name <"/proc/$each/comm" || continue
    case "$name" in ${SERVER_PROGRAMS.join("|")}) found="$found $each" ;; esac
  done
  [ -n "$found" ] && { running || crashed; }
}
stop() {
  running && kill -QUIT "$pid"
  while running && [ "$quit_steps" -gt 0 ]; do
    sleep 0.1
    quit_steps=$((quit_steps - 1))
  done
  while survivors; do
    kill -STOP $found
    for each in $found; do kill -KILL "$each" "-$each"; done
    sleep 0.1
  done
}
echo ready
read -r word
[ "$word" = release ] && exit 0
while [ "$grace" -gt 0 ]; do
  taken && exit 0
  sleep 0.1
  grace=$((grace - 1))
done
taken || stop
`;
/** The postmaster that runs in the data directory. */
export interface Postmaster {
  readonly pid: number;
  /** The kernel's start time. With the PID it identifies the process uniquely. */
  readonly startTime: string;
  /** Whether it uses another port or socket, because the settings have changed or pgraft did not start it. */
  readonly isForeign: boolean;
  /** Whether it listens at another host than the configured one, because it kept running while that was changed. */
  readonly hasOldHost?: boolean;
}

/** What a postmaster does with a new connection. With `cannot_fork` it runs, but has no process for a client. */
export type PingResult = "answered" | "cannot_fork" | "refused" | "silent";

/** Whether the postmaster has taken the connection, and so has acted on all signals before it. */
export function hasReacted(result: PingResult): boolean {
  return result === "answered" || result === "cannot_fork";
}

/** Which server a guard stops, and when. */
export interface GuardOptions {
  readonly postmaster: Postmaster;
  /** How long after the agent's death. */
  readonly graceMs: number;
}

/** A guard process started by {@linkcode Processes.startGuard}. */
export interface Guard {
  /** Ends the guard; PostgreSQL stays. */
  release(): Promise<void>;
}

/** The postmaster of a data directory, its children, and its guard. */
export class Processes {
  readonly socketPath: string;
  readonly #pidFile: string;
  readonly #takeoverFile: string;
  readonly #occupants: Occupants;
  /** The cached postmaster, set once it listens. */
  #last: Postmaster | null = null;

  constructor(private readonly data: DataDir, private readonly wal: Wal) {
    this.#pidFile = data.file("postmaster.pid");
    this.#takeoverFile = join(data.runDir, GUARD_TAKEOVER_FILE);
    this.#occupants = new Occupants(data.path);
    this.socketPath = socketIn(data.socketDir, data.options.listen.port);
  }

  async #readPidFile(): Promise<string[]> {
    try {
      return (await readTextFileIfExists(this.#pidFile) ?? "").split("\n");
    } catch (error) {
      // PostgreSQL cannot run there either. The inspection of the data directory reports the permissions.
      if (error instanceof Deno.errors.PermissionDenied) return [];
      throw error;
    }
  }

  /** Finds the postmaster, even if pgraft did not start it. The result is cached while that process lives. */
  async postmaster(): Promise<Postmaster | null> {
    const last = this.#last;
    if (last && this.has(last.pid) && readProcessStat(last.pid)?.startTime === last.startTime) return last;
    this.#last = null;
    const [first = "", , , port, socketDir = "", host = ""] = await this.#readPidFile();
    // The PID of a server in single-user mode is negative.
    const pid = parseInt(first, 10);
    if (!(pid > 0) || !this.has(pid)) return null;
    this.wal.forgetSearch();
    const stat = readProcessStat(pid);
    if (stat === null) return null;
    // The port, the host and the first socket directory appear in the PID file once the server listens.
    const listens = socketDir !== "";
    const isForeign = listens &&
      (Number(port) !== this.data.options.listen.port || socketDir !== this.data.socketDir);
    const hasOldHost = listens && host !== this.data.options.listen.host;
    const found = { pid, startTime: stat.startTime, isForeign, hasOldHost };
    if (listens) this.#last = found;
    return found;
  }

  /** The postmaster's pid. Throws if none runs. */
  async requirePid(): Promise<number> {
    const postmaster = await this.postmaster();
    if (postmaster) return postmaster.pid;
    throw new InstanceError("no_connection", `No PostgreSQL runs in "${this.data.path}": start it`);
  }

  /**
   * The status in postmaster.pid: `starting`, `ready`, or `standby` for recovery without connections. Unlike a refused
   * connection, reading it costs the server nothing.
   */
  async status(pid: number): Promise<string | null> {
    const lines = await this.#readPidFile();
    return Number(lines[0]) === pid ? lines[STATUS_LINE]?.trim() ?? null : null;
  }

  /**
   * Turns a smart shutdown, as SIGTERM begins it, into a fast one. It would refuse all logins and wait for ever, since
   * the sessions of the agent and of the routers stay. Any other shutdown ignores the signal.
   */
  async hurryShutdown(): Promise<void> {
    const postmaster = await this.postmaster();
    if (postmaster && await this.status(postmaster.pid) === "stopping") sendSignal(postmaster.pid, "SIGINT");
  }

  /** Opens a new connection, because an existing session works even if the postmaster is frozen (R9). */
  async ping(timeoutMs: number): Promise<PingResult> {
    using opened = new DisposableStack();
    const attempt = Deno.connect({ transport: "unix", path: this.socketPath }).then(async (connection) => {
      if (opened.disposed) connection.close();
      else opened.use(connection);
      const answer = new Uint8Array(1);
      // A postmaster that can't fork sends its error and closes, without reading the request.
      await connection.write(encodeSslRequest()).catch(nullIfClosed);
      if (await connection.read(answer).catch(() => null) !== 1) return "refused";
      return /[SN]/.test(String.fromCharCode(...answer)) ? "answered" : "cannot_fork";
    }, (error) =>
      // A frozen postmaster's accept queue fills up, and connecting then fails with EAGAIN.
      error instanceof Deno.errors.ConnectionRefused || error instanceof Deno.errors.NotFound
        ? "refused" as const
        : "silent" as const);
    return (await settleWithin(timeoutMs, attempt))?.value ?? "silent";
  }

  /** How long the postmaster has waited for a processor since its start. */
  cpuWaitMs(): number {
    return this.#last ? readCpuWaitMs(this.#last.pid) : 0;
  }

  /** Whether a process is one of PostgreSQL's in the data directory. This guards against PID reuse. */
  has(pid: number): boolean {
    return isPostgresIn(pid, this.data.path);
  }

  /** Signals one of the server's processes, unless it has exited. */
  signal(pid: number, signal: "SIGHUP" | "SIGTERM"): void {
    if (this.has(pid)) sendSignal(pid, signal);
  }

  /** Whether any of PostgreSQL's programs runs in the data directory (R23). */
  isOccupied(): boolean {
    return this.#occupants.isAny();
  }

  /**
   * Kills a dead postmaster's children (R23). They would exit by themselves, but at twice the cost, and late if busy.
   * Their acknowledged commits are already in the local WAL and on the required standbys. Do not call it during a
   * start.
   */
  async endOrphans(): Promise<void> {
    if (!await this.postmaster()) this.#occupants.kill();
  }

  async killAll(): Promise<void> {
    // Repeat, because a dying postmaster may still fork a child.
    if (await holdsWithin(KILL_TIMEOUT_MS, () => !this.#occupants.kill())) return;
    const { path } = this.data;
    throw new InstanceError(
      "stop_failed",
      `Processes ${postgresPidsIn(path).join(", ")} in "${path}" survive SIGKILL, so the disk hangs: ` +
        "mend it, or reset the machine",
    );
  }

  /**
   * Removes a killed server's pid file and sockets (R23). The caller has seen that no process is left. Does nothing if
   * a server has started since.
   */
  async removeStaleFiles(): Promise<void> {
    const { path, socketDir, socketDirs, options } = this.data;
    if (await this.postmaster()) return;
    await removeIfThere(this.#pidFile);
    for (const directory of socketDirs) {
      const socket = socketIn(directory, options.listen.port);
      const lock = await readTextFileIfExists(`${socket}.lock`);
      // The second line names the data directory: another server's socket is not ours to remove.
      if (directory !== socketDir && lock?.split("\n")[1] !== path) continue;
      await removeIfThere(socket);
      await removeIfThere(`${socket}.lock`);
    }
  }

  /**
   * Resolves with true when a postmaster exits; with false at once if it cannot be watched. Like its children, it waits
   * for the end of the death-watch pipe. A closed session would show the exit too, but may be the last of hundreds to
   * end.
   */
  async waitForExit(pid: number): Promise<boolean> {
    try {
      const path = findPipe(pid);
      if (path === null) return false;
      // Not on another thread: by the time that runs, the process and its path may be gone. This open never blocks.
      using pipe = Deno.openSync(path);
      // Nobody ever writes to it.
      return await pipe.read(new Uint8Array(1)) === null;
    } catch {
      // It has ended, or is another user's.
      return false;
    }
  }

  /** Starts a guard that outlives this process (R8). Its token in the file takes over from any earlier guard. */
  async startGuard({ postmaster, graceMs }: GuardOptions): Promise<Guard> {
    const { program, args } = inOwnSession("/bin/sh", [
      "-c",
      GUARD_SCRIPT,
      "pgraft-guard",
      GUARD_TOKEN,
      this.#takeoverFile,
      this.data.path,
      String(Math.ceil(graceMs / STEP_MS)),
      String(STOP_STEPS),
      String(postmaster.pid),
      postmaster.startTime,
    ]);
    const child = new Deno.Command(program, {
      args: [...args],
      cwd: "/",
      clearEnv: true,
      env: childEnvironment(),
      stdin: "piped",
      stdout: "piped",
      stderr: "null",
    }).spawn();
    child.unref();
    const reader = child.stdout.getReader();
    const ready = await settleWithin(READY_TIMEOUT_MS, reader.read());
    await reader.cancel();
    const writer = child.stdin.getWriter();
    try {
      if (!ready || ready.value.done) {
        throw new InstanceError(
          "command_failed",
          "The guard did not start, so nobody would stop PostgreSQL if this agent died: check that /bin/sh runs",
        );
      }
      // Write the token last, so that the earlier guard still acts if this agent dies first.
      await writeDurably(this.#takeoverFile, `${GUARD_TOKEN}\n`);
    } catch (error) {
      // Nobody would release it later.
      await feed(writer, "release\n");
      throw error;
    }
    return {
      release: async () => {
        await feed(writer, "release\n");
        await child.status;
      },
    };
  }
}

/** The path of a server's socket. */
export function socketIn(directory: string, port: number): string {
  return join(directory, `.s.PGSQL.${port}`);
}

/** Finds the read end of the one pipe whose two ends the postmaster holds. */
function findPipe(pid: number): string | null {
  const names = Array.from(Deno.readDirSync(`/proc/${pid}/fd`), ({ name }) => name);
  const [both, another] = [...Map.groupBy(names, (name) => targetOf(pid, name))].filter(([target, ends]) =>
    target?.startsWith("pipe:") && ends.length === 2
  );
  const reading = another ? undefined : both?.[1].find((name) => isForReading(pid, name));
  return reading === undefined ? null : `/proc/${pid}/fd/${reading}`;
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

/** The server's log file. `server.log.1` is the newest archive. */
export class ServerLog {
  readonly path: string;
  readonly #options: InstanceOptions;
  readonly #rotating = new Mutex();

  constructor({ runDir, options }: DataDir) {
    this.path = join(runDir, "server.log");
    this.#options = options;
  }

  /**
   * Rotates the log if it is too large, and returns whether it did. PostgreSQL keeps the file open, so it is copied and
   * truncated. Lines written between the two steps are lost.
   */
  rotate(): Promise<boolean> {
    return this.#rotating.run(async () => {
      for (const format of ["json", "csv"]) await this.#rotateOnce(this.path.replace(/log$/, format));
      return await this.#rotateOnce(this.path);
    });
  }

  async #rotateOnce(path: string): Promise<boolean> {
    const { maxBytes = MAX_LOG_BYTES, files = LOG_FILES } = this.#options.serverLog ?? {};
    if (!await pathExists(path) || (await Deno.stat(path)).size <= maxBytes) return false;
    try {
      if (files > 1) await archiveLog(path, files);
    } catch (error) {
      // An unbounded log would fill the data disk.
      this.#options.log("warning", `What "${path}" held is given up, it could not be put aside: ${messageOf(error)}`);
    }
    await Deno.truncate(path, 0);
    return true;
  }

  /** Creates the file if needed and returns its size. */
  async open(): Promise<number> {
    await this.rotate();
    using file = await Deno.open(this.path, { append: true, create: true, mode: 0o600 });
    return (await file.stat()).size;
  }

  async size(): Promise<number> {
    return (await nullIfMissing(Deno.stat(this.path)))?.size ?? 0;
  }

  /** The last lines after an offset, or those that `select` picks. */
  async tail(offset: number, select = lastLines): Promise<string> {
    const bytes = await nullIfMissing(Deno.readFile(this.path));
    return select(new TextDecoder().decode(bytes?.subarray(offset)));
  }
}

async function archiveLog(path: string, files: number): Promise<void> {
  const draft = `${path}.pgraft-new`;
  // Remove the oldest first, to make room for the copy.
  await removeIfThere(`${path}.${files - 1}`);
  try {
    await removeIfThere(draft);
    await copyGrowing(path, draft);
    for (let number = files - 2; number >= 1; number--) {
      await nullIfMissing(Deno.rename(`${path}.${number}`, `${path}.${number + 1}`));
    }
    await Deno.rename(draft, `${path}.1`);
  } finally {
    await removeIfThere(draft);
  }
}

/** Copies a growing file until a read reaches its end. */
async function copyGrowing(from: string, to: string): Promise<void> {
  using source = await Deno.open(from);
  using target = await Deno.open(to, { write: true, createNew: true, mode: 0o600 });
  const chunk = new Uint8Array(CHUNK_BYTES);
  for (let count; (count = await source.read(chunk)) !== null;) await writeAll(target, chunk.subarray(0, count));
}
