/** The ids of all processes. */
function pids(): number[] {
  return [...Deno.readDirSync("/proc")].map(({ name }) => Number(name))
    .filter((pid) => Number.isInteger(pid));
}

/** Returns null if the read fails, as when the process has exited or access is denied. */
function orNull<T>(read: () => T): T | null {
  try {
    return read();
  } catch {
    return null;
  }
}

function isWithin(path: string | null, directory: string): boolean {
  return path === directory || (path?.startsWith(`${directory}/`) ?? false);
}

/**
 * Finds the processes whose working directory is in `directory`. All PostgreSQL processes run in their data
 * directory.
 *
 * @param directory The directory, by its real path.
 * @returns Their ids.
 */
export function pidsInDirectory(directory: string): number[] {
  return pids().filter((pid) =>
    isWithin(orNull(() => Deno.readLinkSync(`/proc/${pid}/cwd`)), directory)
  );
}

/**
 * Finds other processes that have a path in their arguments, such as guards and PostgreSQL's tools.
 *
 * @param path The path.
 * @returns Their ids.
 */
export function processesNaming(path: string): number[] {
  return pids().filter((pid) =>
    pid !== Deno.pid && (commandLineOf(pid)?.includes(path) ?? false)
  );
}

/** Returns a process's arguments, separated by spaces, or null if it has exited. */
export function commandLineOf(pid: number): string | null {
  return orNull(() =>
    Deno.readTextFileSync(`/proc/${pid}/cmdline`).replaceAll("\0", " ")
  );
}

/** Sends a signal. Ignores a process that has exited. */
export function signalPid(pid: number, signal: Deno.Signal): void {
  try {
    Deno.kill(pid, signal);
  } catch (error) {
    if (
      !(error instanceof Deno.errors.NotFound || error instanceof TypeError)
    ) throw error;
  }
}

/** A running server's postmaster; null when there is none. */
export function postmasterIn(dataDir: string): number | null {
  const text = orNull(() => Deno.readTextFileSync(`${dataDir}/postmaster.pid`));
  const pid = Number(text?.split("\n")[0] ?? NaN);
  return pidsInDirectory(dataDir).includes(pid) ? pid : null;
}

/** Freezes a postmaster and all its children, including those forked meanwhile. Returns the start time. */
export function freezeAllIn(dataDir: string): number {
  const frozen = new Set<number>();
  const first = postmasterIn(dataDir);
  const next = (): number[] =>
    [...first === null ? [] : [first], ...pidsInDirectory(dataDir)]
      .filter((pid) => !frozen.has(pid));
  let left = next();
  const sinceMs = performance.now();
  for (; left.length > 0; left = next()) {
    for (const pid of left) {
      signalPid(pid, "SIGSTOP");
      frozen.add(pid);
    }
  }
  return sinceMs;
}
