/**
 * Finds a server's processes in /proc. They are identified by their working directory, which works even after the
 * postmaster has died. Their titles show what they are doing, even when every query blocks.
 *
 * @module
 */
import {
  cwdOf,
  numbersBetween,
  pidsIn,
  readCommandLine,
  readKernelFile,
  readProcessStat,
  sendSignal,
} from "../../../base/mod.ts";
import { holdsWithin } from "./polling.ts";

/** How long a killed process may take to exit; it may be blocked in I/O. */
export const KILL_TIMEOUT_MS = 10_000;
/**
 * Matches the client address in a backend's title. Only this tells it from an auxiliary process, because a role or
 * database may be named like one.
 */
export const CLIENT_ADDRESS = /\(\d+\)|\[local\]/;

/** A backend that waits for a lock on a catalog before its session has begun. */
const LOCKED_LOGIN = /(?:\(\d+\)|\[local\]) (?:authentication|startup) waiting$/;

/** The names under which the server runs. `postmaster` is a link to `postgres` before PostgreSQL 16. */
export const SERVER_PROGRAMS = ["postgres", "postmaster"];
/** The programs that write to a data directory. Clients such as psql do not count. */
const DATA_PROGRAMS = [...SERVER_PROGRAMS, "pg_rewind", "pg_resetwal", "pg_checksums", "pg_upgrade", "initdb"];

/** The title or arguments of a process. */
export function titleOf(pid: number): string {
  return readCommandLine(pid).join(" ").trim();
}

/** Checks the name that the kernel recorded at exec. Unlike /proc/PID/exe, it survives a replacement of the binary. */
function isDataProgram(pid: number): boolean {
  return DATA_PROGRAMS.includes(readKernelFile(`/proc/${pid}/comm`)?.trim() ?? "");
}

/** Whether a process runs one of PostgreSQL's programs in a data directory. */
export function isPostgresIn(pid: number, dataDir: string): boolean {
  return cwdOf(pid) === dataDir && isDataProgram(pid);
}

/** Lists the processes that run one of PostgreSQL's programs in a data directory. */
export function postgresPidsIn(dataDir: string): number[] {
  return pidsIn(dataDir).filter(isDataProgram);
}

/**
 * Kills the processes in a directory, and waits up to `KILL_TIMEOUT_MS` for their exit. It also resolves if some
 * remain, so a caller that depends on their exit must check again.
 *
 * @param list Selects the processes. The default, every process in the directory, suits only staging directories.
 */
export async function killProcessesIn(directory: string, list = pidsIn): Promise<void> {
  for (const pid of list(directory)) sendSignal(pid, "SIGKILL");
  await holdsWithin(KILL_TIMEOUT_MS, () => list(directory).length === 0);
}

/** A process of the server, with its title as `ps` shows it. */
interface TitledProcess {
  readonly pid: number;
  readonly title: string;
}

/** Lists the processes of the server in a data directory. */
export function listTitles(dataDir: string): TitledProcess[] {
  return pidsIn(dataDir).map((pid) => ({ pid, title: titleOf(pid) }));
}

/** Selects the auxiliary processes of one kind. */
export function auxiliaryProcesses(
  processes: readonly TitledProcess[],
  kind: "startup" | "walreceiver",
): TitledProcess[] {
  const pattern = new RegExp(`^postgres: (?:.*: )?${kind}(?: |$)`);
  return processes.filter(({ title }) => pattern.test(title) && !CLIENT_ADDRESS.test(title));
}

/** The postmaster's children that serve a client, or are too young to have a title. */
export function clientsOf(dataDir: string, postmaster: number): TitledProcess[] {
  return listTitles(dataDir).filter(({ pid, title }) => {
    const mayBeClient = CLIENT_ADDRESS.test(title) || !title.startsWith("postgres: ");
    return mayBeClient && readProcessStat(pid)?.parent === postmaster;
  });
}

/** The PID that the kernel has assigned last; null if it does not report that. */
export function readLastPid(): number | null {
  return Number(readKernelFile("/proc/sys/kernel/ns_last_pid")) || null;
}

/**
 * Lists the server's processes that were started after {@linkcode readLastPid} returned `sincePid`. If that cannot be
 * determined, as when PIDs have wrapped around, it lists all.
 */
export function listTitlesSince(dataDir: string, sincePid: number | null): TitledProcess[] {
  const lastPid = readLastPid();
  if (sincePid === null || lastPid === null || lastPid < sincePid) return listTitles(dataDir);
  const pids = [...numbersBetween(sincePid + 1, lastPid + 1)].filter((pid) => cwdOf(pid) === dataDir);
  return pids.map((pid) => ({ pid, title: titleOf(pid) }));
}

/** Whether one of the processes is a login of a role to a database that waits for a lock. */
export function isLoginLocked(processes: readonly TitledProcess[], user: string, database: string): boolean {
  return processes.some(({ title }) => title.includes(` ${user} ${database} `) && LOCKED_LOGIN.test(title));
}

/**
 * Tracks the processes of PostgreSQL's programs in the data directory. Scanning /proc is expensive, so it is
 * repeated only when all known ones have exited.
 */
export class ProcessTracker {
  #knownPids: number[] = [];
  /** Whether all of `#knownPids` have been sent SIGKILL. */
  #areKilled = false;

  constructor(private readonly dataDir: string) {}

  isAnyRunning(): boolean {
    // Forget the processes that have exited, up to the last one that is still running.
    const lastRunning = this.#knownPids.findLastIndex((pid) => isPostgresIn(pid, this.dataDir));
    this.#knownPids.splice(lastRunning + 1);
    if (this.#knownPids.length > 0) return true;

    // All known processes have exited, but others may have been forked since the last scan.
    this.#knownPids = postgresPidsIn(this.dataDir);
    this.#areKilled = false;
    return this.#knownPids.length > 0;
  }

  /** Sends SIGKILL to the processes, once per scan. Returns whether any remain; call it until none do. */
  kill(): boolean {
    if (!this.#areKilled) {
      this.#knownPids = postgresPidsIn(this.dataDir);
      // Suspend all of them first: a subscription worker that saw the postmaster die would confirm to its publisher
      // rows that no standby has.
      for (const pid of this.#knownPids) sendSignal(pid, "SIGSTOP");
      for (const pid of this.#knownPids) {
        // Like PostgreSQL, also signal the process group, which holds a running archive_command or COPY PROGRAM.
        sendSignal(-pid, "SIGKILL");
        sendSignal(pid, "SIGKILL");
      }
      this.#areKilled = true;
    }
    return this.isAnyRunning();
  }
}
