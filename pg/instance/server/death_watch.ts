/**
 * Detects a postmaster's exit without polling. It is not the agent's child, so the agent does what backends do: it
 * reads the "death watch" pipe, whose only write end the postmaster holds. The agent's SQL session would also close,
 * but its backend may be the last of hundreds to exit.
 *
 * @module
 */
import { isOsError, nullIfSystemError } from "../../../base/mod.ts";

/** O_ACCMODE and O_RDONLY of open(2). */
const ACCESS_MODE_MASK = 3;
const READ_ONLY = 0;

/** Resolves to true when a postmaster exits, or immediately to false if it cannot be watched. */
export async function watchPostmasterExit(pid: number): Promise<boolean> {
  try {
    const path = findPipe(pid);
    if (path === null) return false;

    // deno-lint-ignore no-sync-fn-in-async-fn -- It never blocks, and the process may exit before a thread would run.
    using pipe = Deno.openSync(path);
    // Nothing is ever written, so the read returns only at end of file.
    return await pipe.read(new Uint8Array(1)) === null;
  } catch (error) {
    // The process has already exited, or belongs to another user.
    if (isOsError(error)) return false;
    throw error;
  }
}

/** Finds the read end of the only pipe whose two ends the postmaster holds; null if there is not exactly one. */
function findPipe(pid: number): string | null {
  const descriptors = Array.from(Deno.readDirSync(`/proc/${pid}/fd`), ({ name }) => name);
  // Both ends of a pipe link to the same target, such as "pipe:[12345]".
  const pipes: string[][] = [];
  for (const [target, ends] of Map.groupBy(descriptors, (fd) => targetOf(pid, fd))) {
    if (target?.startsWith("pipe:") && ends.length === 2) pipes.push(ends);
  }
  // Do not guess among several pipes: reading the wrong one would consume data that is meant for the server.
  if (pipes.length !== 1) return null;

  const readEnd = pipes[0]?.find((fd) => isForReading(pid, fd));
  return readEnd === undefined ? null : `/proc/${pid}/fd/${readEnd}`;
}

/** The target of a file descriptor; null if it was closed, as happens with each new connection. */
function targetOf(pid: number, fd: string): string | null {
  try {
    return Deno.readLinkSync(`/proc/${pid}/fd/${fd}`);
  } catch (error) {
    return nullIfSystemError(error);
  }
}

/** Whether a descriptor is open for reading only. The kernel prints its flags in octal. */
function isForReading(pid: number, fd: string): boolean {
  const text = Deno.readTextFileSync(`/proc/${pid}/fdinfo/${fd}`);
  const [, flags] = /^flags:\s*(\d+)$/m.exec(text) ?? [];
  return flags !== undefined && (parseInt(flags, 8) & ACCESS_MODE_MASK) === READ_ONLY;
}
