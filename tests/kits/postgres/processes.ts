import { cwdOf, listPids, sendSignal } from "../../../base/mod.ts";
import { isWithin, signalAll } from "../../../cli/lab/processes.ts";

/** Returns null if the read fails, as when the process has exited or access is denied. */
function orNull<T>(read: () => T): T | null {
  try {
    return read();
  } catch {
    return null;
  }
}

/**
 * Finds the processes whose working directory is in `directory`. All PostgreSQL processes run in their data
 * directory.
 *
 * @param directory The directory, by its real path.
 * @returns Their ids.
 */
export function pidsInDirectory(directory: string): number[] {
  return listPids().filter((pid) => isWithin(cwdOf(pid), directory));
}

/**
 * Finds other processes that have a path in their arguments, such as guards and PostgreSQL's tools.
 *
 * @returns Their ids.
 */
export function processesNaming(path: string): number[] {
  return listPids().filter((pid) => pid !== Deno.pid && (commandLineOf(pid)?.includes(path) ?? false));
}

/** Returns a process's arguments, separated by spaces, or null if it has exited. */
export function commandLineOf(pid: number): string | null {
  return orNull(() => Deno.readTextFileSync(`/proc/${pid}/cmdline`).replaceAll("\0", " "));
}

/** A running server's postmaster; null when there is none. */
export function postmasterIn(dataDir: string): number | null {
  const text = orNull(() => Deno.readTextFileSync(`${dataDir}/postmaster.pid`));
  const pid = Number(text?.split("\n")[0] ?? NaN);
  return pidsInDirectory(dataDir).includes(pid) ? pid : null;
}

/** Freezes a postmaster and all its children, including those forked meanwhile. Returns the start time. */
export function freezeAllIn(dataDir: string): number {
  const first = postmasterIn(dataDir);
  const all = pidsInDirectory(dataDir);
  const sinceMs = performance.now();
  for (const pid of first === null ? all : [first, ...all]) {
    sendSignal(pid, "SIGSTOP");
  }
  signalAll(() => pidsInDirectory(dataDir), "SIGSTOP");
  return sinceMs;
}
