import {
  cwdOf,
  listPids,
  readCommandLine,
  readProcessStat,
  sendSignal,
} from "../../base/mod.ts";

/** The programs of PostgreSQL that a node runs. Clients such as psql belong to the user. */
const SERVER_PROGRAM =
  /(?:^|\/)(?:postgres|initdb|pg_(?:basebackup|ctl|rewind|waldump))$/;
/** A node starts PostgreSQL's programs through these. */
const LAUNCHER = /(?:^|\/)(?:sh|nice)$/;

function isPostgres([program = "", ...args]: readonly string[]): boolean {
  // The postmaster's children replace their command line with a title.
  if (program.startsWith("postgres: ")) return true;
  const programs = LAUNCHER.test(program) ? args : [program];
  return programs.some((word) => SERVER_PROGRAM.test(word));
}

function isNodeOrGuard(words: readonly string[]): boolean {
  return words.includes("pgraft-guard") ||
    words.some((word, at) => word === "serve" && words[at + 1] === "--config");
}

function isWithin(path: string | null, directory: string): boolean {
  return path === directory || (path?.startsWith(`${directory}/`) ?? false);
}

/**
 * Returns a process's start time. Together with the PID it identifies the process.
 *
 * @param pid The process.
 * @returns The start time in ticks, or null if the process is gone or a zombie.
 */
export function processStartTime(pid: number): string | null {
  const stat = readProcessStat(pid);
  return stat === null || stat.state === "Z" ? null : stat.startTime;
}

/**
 * Finds PostgreSQL's processes whose working directory is in or below a directory.
 *
 * @param directory The directory, by its real path.
 * @returns Their PIDs.
 */
export function demoProcessesIn(directory: string): number[] {
  return listPids().filter((pid) =>
    isWithin(cwdOf(pid), directory) && isPostgres(readCommandLine(pid))
  );
}

/**
 * Finds the nodes, guards and PostgreSQL processes of a directory. The user's own processes, such as a shell in the
 * directory or `tail -f` on a log, are not among them.
 *
 * @param directory The directory, by its real path.
 * @returns Their PIDs.
 */
export function processesUsing(directory: string): number[] {
  return listPids().filter((pid) => {
    const words = readCommandLine(pid);
    const isNamed = words.some((word) => isWithin(word, directory));
    return isPostgres(words)
      ? isNamed || isWithin(cwdOf(pid), directory)
      : isNamed && isNodeOrGuard(words);
  });
}

/** Signals the processes that `find` returns until it returns no new one, so that no new fork is missed. */
export function signalAll(find: () => number[], signal: Deno.Signal): void {
  const signalled = new Set<number>();
  let left = find();
  while (left.length > 0) {
    for (const pid of left) {
      sendSignal(pid, signal);
      signalled.add(pid);
    }
    left = find().filter((pid) => !signalled.has(pid));
  }
}
