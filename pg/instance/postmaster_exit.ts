/**
 * Detects a postmaster's exit as its children do, by the end of its death-watch pipe. A closed session would show it
 * too, but may be the last of hundreds to end.
 *
 * @param pid The postmaster.
 * @returns True when the postmaster exits; false at once if the pipe is unavailable.
 */
export async function waitForPostmasterExit(pid: number): Promise<boolean> {
  const path = findPipe(pid);
  if (path === null) return false;
  try {
    using pipe = await Deno.open(path);
    // Nobody ever writes to it.
    return await pipe.read(new Uint8Array(1)) === null;
  } catch {
    return false;
  }
}

/** Finds the read end of the one pipe whose two ends the postmaster holds. */
function findPipe(pid: number): string | null {
  const ends = new Map<string, string[]>();
  try {
    for (const { name } of Deno.readDirSync(`/proc/${pid}/fd`)) {
      const target = targetOf(pid, name);
      if (!target?.startsWith("pipe:")) continue;
      ends.set(target, [...ends.get(target) ?? [], name]);
    }
    const whole = [...ends.values()].filter(({ length }) => length === 2);
    const [both] = whole;
    if (!both || whole.length > 1) return null;
    const reading = both.find((name) => isForReading(pid, name));
    return reading === undefined ? null : `/proc/${pid}/fd/${reading}`;
  } catch {
    // It has ended, or is another user's.
    return null;
  }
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
