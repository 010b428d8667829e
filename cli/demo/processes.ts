import {
  cwdOf,
  listPids,
  readCommandLine,
  readProcessStat,
  sendSignal,
} from "../../base/mod.ts";

function pids(): number[] {
  return listPids().filter((pid) => pid !== Deno.pid);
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
 * Finds the processes whose working directory is in or below a directory, as PostgreSQL's is.
 *
 * @param directory The directory, by its real path.
 * @returns Their ids.
 */
export function demoProcessesIn(directory: string): number[] {
  return pids().filter((pid) => isWithin(cwdOf(pid), directory));
}

/**
 * Finds the processes that use a directory as their working directory, or in an argument as nodes and guards do.
 *
 * @param directory The directory, by its real path.
 * @returns The PIDs, excluding this process.
 */
export function processesUsing(directory: string): number[] {
  const naming = pids().filter((pid) =>
    readCommandLine(pid).some((word) => isWithin(word, directory))
  );
  return [...new Set([...demoProcessesIn(directory), ...naming])];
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
