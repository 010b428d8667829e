/**
 * Finds and kills the processes of a temporary cluster. They are identified through /proc by the directory that they
 * use, because PostgreSQL outlives the node that started it.
 *
 * @module
 */
import {
  cwdOf,
  listPids,
  pollUntil,
  readCommandLine,
  readProcessStat,
  sendSignal,
  systemClock,
} from "../../base/mod.ts";

/** The programs of PostgreSQL that a node runs. Clients such as psql belong to the user. */
const SERVER_PROGRAM = /(?:^|\/)(?:postgres|initdb|pg_(?:basebackup|ctl|rewind|waldump))$/;
/** A node starts PostgreSQL's programs through these. */
const LAUNCHER = /(?:^|\/)(?:sh|nice)$/;

const KILL_TIMEOUT_MS = 10_000;
const POLL_MS = 20;

function isPostgres([program = "", ...args]: readonly string[]): boolean {
  // The postmaster's children replace their command line with a title.
  if (program.startsWith("postgres: ")) return true;
  const programs = LAUNCHER.test(program) ? args : [program];
  return programs.some((word) => SERVER_PROGRAM.test(word));
}

function isNodeOrGuard(words: readonly string[]): boolean {
  const isNode = words.some((word, index) => word === "serve" && words[index + 1] === "--config");
  const isGuard = words.includes("pgraft-guard");
  return isNode || isGuard;
}

/** Whether `path` is `directory` or lies below it. */
export function isWithin(path: string | null, directory: string): boolean {
  if (path === null) return false;
  return path === directory || path.startsWith(`${directory}/`);
}

/** Returns a process's start time in ticks, which with the PID identifies it; null if it is gone or a zombie. */
export function processStartTime(pid: number): string | null {
  const stat = readProcessStat(pid);
  return stat === null || stat.state === "Z" ? null : stat.startTime;
}

/** Finds PostgreSQL's processes whose working directory is in or below `directory`, a real path. */
export function postgresProcessesIn(directory: string): number[] {
  return listPids().filter((pid) => isWithin(cwdOf(pid), directory) && isPostgres(readCommandLine(pid)));
}

/**
 * Finds the nodes, guards and PostgreSQL processes of `directory`, a real path. It skips the user's own processes, such
 * as a shell in the directory or `tail -f` on a log.
 */
export function processesUsing(directory: string): number[] {
  return listPids().filter((pid) => {
    const words = readCommandLine(pid);
    const hasPathArgument = words.some((word) => isWithin(word, directory));
    // The postmaster's children have no path in their title, but they run in the data directory.
    if (isPostgres(words)) return hasPathArgument || isWithin(cwdOf(pid), directory);
    return hasPathArgument && isNodeOrGuard(words);
  });
}

/** Signals the processes that `find` returns until it returns no new one, so that no new fork is missed. */
export function signalAll(find: () => number[], signal: Deno.Signal): void {
  const signalled = new Set<number>();
  let remaining = find();
  while (remaining.length > 0) {
    for (const pid of remaining) {
      sendSignal(pid, signal);
      signalled.add(pid);
    }
    remaining = find().filter((pid) => !signalled.has(pid));
  }
}

/** Kills the processes that `find` returns for a directory, and waits for their end. */
export async function killProcesses(root: string, find = processesUsing, timeoutMs = KILL_TIMEOUT_MS): Promise<void> {
  let remaining: number[] = [];
  await pollUntil(() => {
    remaining = find(root);
    for (const pid of remaining) sendSignal(pid, "SIGKILL");
    return remaining.length === 0 ? true : null;
  }, { clock: systemClock(), timeoutMs, everyMs: POLL_MS });
  if (remaining.length > 0) {
    throw new Error(`Could not terminate processes ${remaining.join(", ")}; kill them, then remove "${root}"`);
  }
}
