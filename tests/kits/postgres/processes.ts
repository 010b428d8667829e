import { cwdOf, listPids, readCommandLine, sendSignal } from "../../../base/mod.ts";
import { isWithin, signalAll } from "../../../cli/lab/processes.ts";

/** Returns an empty text if the read fails, as when the process has exited or access is denied. */
export function readOrEmpty(path: string): string {
  try {
    return Deno.readTextFileSync(path);
  } catch {
    return "";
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
  return listPids().filter((pid) => pid !== Deno.pid && commandLineOf(pid).includes(path));
}

/** Returns a process's arguments, separated by spaces; empty if it has exited. */
export function commandLineOf(pid: number): string {
  return readCommandLine(pid).join(" ");
}

/** A running server's postmaster; null when there is none. */
export function postmasterIn(dataDir: string): number | null {
  const pid = parseInt(readOrEmpty(`${dataDir}/postmaster.pid`));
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
