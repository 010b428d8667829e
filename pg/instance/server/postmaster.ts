/**
 * Finds, pings and kills the postmaster of a data directory. PostgreSQL outlives the agent, so it is discovered from
 * `postmaster.pid` and /proc instead of being tracked as a child process.
 *
 * @module
 */
import { join } from "node:path";
import {
  nullIfMissing,
  readCpuWaitMs,
  readProcessStat,
  readTextFileIfExists,
  removeIfExists,
  sendSignal,
} from "../../../base/mod.ts";
import type { DataDir } from "../host/data_dir.ts";
import { InstanceError } from "../host/errors.ts";
import { holdsWithin } from "../host/polling.ts";
import { isPostgresIn, KILL_TIMEOUT_MS, postgresPidsIn, ProcessTracker } from "../host/processes.ts";
import { socketIn } from "../host/sockets.ts";
import type { Wal } from "../wal/wal.ts";
import { watchPostmasterExit } from "./death_watch.ts";
import { type Guard, type GuardOptions, spawnGuard } from "./guard.ts";
import { pingPostmaster, type PingResult } from "./ping.ts";

/** The lines of postmaster.pid, counted from 0 (PostgreSQL's pidfile.h). */
const PID_FILE_LINES = { pid: 0, port: 3, socketDir: 4, host: 5, status: 7 };

/** A second name of the server's socket, in the same directory. */
const SPARE_SOCKET = "spare_socket";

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

/** The postmaster of a data directory, its children, and the guard process that stops them if the agent dies. */
export class Processes {
  readonly socketPath: string;
  readonly #pidFile: string;
  readonly #tracker: ProcessTracker;
  /** The cached postmaster, set once it listens. */
  #cached: Postmaster | null = null;

  constructor(private readonly data: DataDir, private readonly wal: Wal) {
    this.#pidFile = data.file("postmaster.pid");
    this.#tracker = new ProcessTracker(data.path);
    this.socketPath = socketIn(data.socketDir, data.options.listen.port);
  }

  /** The lines of postmaster.pid. A missing or forbidden file reads as empty. */
  async #readPidFile(): Promise<string[]> {
    try {
      return (await readTextFileIfExists(this.#pidFile) ?? "").split("\n");
    } catch (error) {
      // PostgreSQL cannot run there either. The inspection of the data directory reports the permissions.
      if (error instanceof Deno.errors.PermissionDenied) return [];
      throw error;
    }
  }

  #isStillRunning({ pid, startTime }: Postmaster): boolean {
    return this.has(pid) && readProcessStat(pid)?.startTime === startTime;
  }

  /** Finds the postmaster, even if pgraft did not start it. The result is cached while that process lives. */
  async postmaster(): Promise<Postmaster | null> {
    if (this.#cached && this.#isStillRunning(this.#cached)) return this.#cached;
    this.#cached = null;
    const lines = await this.#readPidFile();

    // The PID of a server in single-user mode is negative.
    const pid = parseInt(lines[PID_FILE_LINES.pid] ?? "", 10);
    if (Number.isNaN(pid) || pid <= 0 || !this.has(pid)) return null;
    // A server has started since the last call, so what is known about the end of WAL may be outdated.
    this.wal.forgetSearch();
    const stat = readProcessStat(pid);
    // The process has exited since the check above.
    if (stat === null) return null;

    // The port, the host and the first socket directory appear in the PID file once the server listens.
    const port = Number(lines[PID_FILE_LINES.port]);
    const host = lines[PID_FILE_LINES.host] ?? "";
    const socketDir = lines[PID_FILE_LINES.socketDir] ?? "";
    const listens = socketDir !== "";
    const isForeign = listens && (port !== this.data.options.listen.port || socketDir !== this.data.socketDir);
    const hasOldHost = listens && host !== this.data.options.listen.host;
    const postmaster = { pid, startTime: stat.startTime, isForeign, hasOldHost };
    if (listens) this.#cached = postmaster;
    return postmaster;
  }

  /** The postmaster's pid. Throws if none runs. */
  async requirePid(): Promise<number> {
    const postmaster = await this.postmaster();
    if (postmaster) return postmaster.pid;
    throw new InstanceError("no_connection", `PostgreSQL is not running in "${this.data.path}"`);
  }

  /**
   * The status in postmaster.pid: `starting`, `ready`, or `standby` for recovery without connections. Unlike a refused
   * connection, reading it costs the server nothing.
   */
  async status(pid: number): Promise<string | null> {
    const lines = await this.#readPidFile();
    if (Number(lines[PID_FILE_LINES.pid]) !== pid) return null;
    return lines[PID_FILE_LINES.status]?.trim() ?? null;
  }

  /**
   * Keeps a hard link to the server's socket, and restores the socket from it after a deletion. PostgreSQL creates its
   * socket only when it starts, and without it the agent could not even prepare a restart.
   */
  async preserveSocket(): Promise<void> {
    const spareFile = join(this.data.socketDir, SPARE_SOCKET);
    const socket = await nullIfMissing(Deno.lstat(this.socketPath));
    const spare = await nullIfMissing(Deno.lstat(spareFile));
    if (socket) {
      if (socket.ino === spare?.ino) return;
      await removeIfExists(spareFile);
      await Deno.link(this.socketPath, spareFile);
      return;
    }

    const postmaster = await this.postmaster();
    if (!spare || !postmaster || postmaster.isForeign) return;
    // A server that is starting or stopping has no socket for a moment.
    const status = await this.status(postmaster.pid);
    if (status === "ready" || status === "standby") await Deno.link(spareFile, this.socketPath);
  }

  /**
   * Escalates a smart shutdown (SIGTERM) to a fast one. A smart shutdown rejects new connections and would wait forever
   * for the agent's and routers' sessions. Other shutdown modes ignore the signal.
   */
  async escalateShutdown(): Promise<void> {
    const postmaster = await this.postmaster();
    if (postmaster && await this.status(postmaster.pid) === "stopping") sendSignal(postmaster.pid, "SIGINT");
  }

  /** Opens a new connection, because an existing session works even if the postmaster is frozen (R9). */
  ping(timeoutMs: number): Promise<PingResult> {
    return pingPostmaster(this.socketPath, timeoutMs);
  }

  /** How long the postmaster has waited for a CPU since its start; 0 until `postmaster()` has seen it listen. */
  cpuWaitMs(): number {
    return this.#cached ? readCpuWaitMs(this.#cached.pid) : 0;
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
    return this.#tracker.isAnyRunning();
  }

  /**
   * Kills a dead postmaster's children. A busy backend can outlive it and write to files that the next server uses
   * (R23). No acknowledged commit is lost: those are in the local WAL and on the required standbys.
   *
   * Do not call this during a start, when the new postmaster may not have written its PID file yet.
   */
  async killOrphans(): Promise<void> {
    if (!await this.postmaster()) this.#tracker.kill();
  }

  /** Kills all of the server's processes, and waits until none is left (R23). */
  async killAll(): Promise<void> {
    // Repeat, because a dying postmaster may still fork a child.
    if (await holdsWithin(KILL_TIMEOUT_MS, () => !this.#tracker.kill())) return;
    const { path } = this.data;
    throw new InstanceError(
      "stop_failed",
      `Processes ${postgresPidsIn(path).join(", ")} in "${path}" did not exit after SIGKILL, which indicates hung ` +
        "disk I/O. Fix the disk, or reboot the host",
    );
  }

  /**
   * Removes a killed server's pid file and sockets (R23). The caller has seen that no process is left. Does nothing if
   * a server has started since.
   */
  async removeStaleFiles(): Promise<void> {
    const { path, socketDir, socketDirs, options } = this.data;
    if (await this.postmaster()) return;
    await removeIfExists(this.#pidFile);
    for (const directory of socketDirs) {
      const socket = socketIn(directory, options.listen.port);
      const lock = await readTextFileIfExists(`${socket}.lock`);
      // Another server may use the additional directories. The second line of a lock file names its data directory.
      const isOurs = directory === socketDir || lock?.split("\n")[1] === path;
      if (!isOurs) continue;
      await removeIfExists(socket);
      await removeIfExists(`${socket}.lock`);
    }
  }

  /** Resolves to true when a postmaster exits, or immediately to false if it cannot be watched. */
  waitForExit(pid: number): Promise<boolean> {
    return watchPostmasterExit(pid);
  }

  /** Starts a process that stops this server if the agent dies (R8). */
  startGuard(options: GuardOptions): Promise<Guard> {
    return spawnGuard(this.data, options);
  }
}
