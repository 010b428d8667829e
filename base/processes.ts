import { existsSync } from "node:fs";

/** Lists the PIDs of all processes. */
export function listPids(): number[] {
  return [...Deno.readDirSync("/proc")].map(({ name }) => Number(name)).filter(
    Number.isInteger,
  );
}

/** Returns a process's program and arguments, or its title; none if it has exited. */
export function readCommandLine(pid: number): string[] {
  try {
    return Deno.readTextFileSync(`/proc/${pid}/cmdline`).split("\0");
  } catch {
    return [];
  }
}

/** A process's working directory; null for one that is gone, a zombie, or somebody else's. */
export function cwdOf(pid: number): string | null {
  // Most processes belong to other users, and an exception for each costs milliseconds in a failover.
  if (!existsSync(`/proc/${pid}/cwd`)) return null;
  try {
    return Deno.readLinkSync(`/proc/${pid}/cwd`);
  } catch {
    return null;
  }
}

/** Sends a signal; ignores a process that has exited. */
export function sendSignal(pid: number, name: Deno.Signal): void {
  try {
    Deno.kill(pid, name);
  } catch (error) {
    if (!(error instanceof Deno.errors.NotFound)) throw error;
  }
}
