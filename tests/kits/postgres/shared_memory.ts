/**
 * A PostgreSQL that is killed leaves its shared memory behind, outside any temporary directory. Tests note it before
 * they kill, and remove it at their end.
 *
 * @module
 */
import { readOrEmpty } from "./processes.ts";

/** Files in /dev/shm, and IDs of System V segments, with a process that had each. */
const noted = new Map<string, number>();

/** Remembers the shared memory of processes that are about to be killed. */
export function noteSharedMemory(pids: readonly number[]): void {
  for (const pid of pids) {
    const found = readOrEmpty(`/proc/${pid}/maps`).matchAll(/(\/dev\/shm\/PostgreSQL\.\d+)$|(\d+) +\/SYSV/gm);
    for (const [, file, id = ""] of found) noted.set(file ?? id, pid);
  }
}

/** Removes the noted memory of processes that have ended. */
export async function removeSharedMemory(): Promise<void> {
  const rows = readOrEmpty("/proc/sysvipc/shm").split("\n").map((row) => row.trim().split(/ +/));
  const unused = new Set(rows.filter((row) => row[6] === "0").map((row) => row[1]));
  const ended = [...noted].filter(([, pid]) => readOrEmpty(`/proc/${pid}/maps`) === "").map(([name]) => name);
  for (const name of ended) noted.delete(name);
  // A server that was started again has removed these itself.
  for (const file of ended.filter((name) => name.startsWith("/"))) {
    await Deno.remove(file).catch(() => {});
  }
  const args = ended.filter((name) => unused.has(name)).flatMap((id) => ["-m", id]);
  if (args.length > 0) await new Deno.Command("ipcrm", { args }).output();
}
