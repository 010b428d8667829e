import { statfs } from "node:fs/promises";

const MEMORY = "/dev/shm";
/** What two clusters of three nodes and their copies may need at once, with room to spare. */
const NEEDED_BYTES = 4 * 1024 ** 3;

/**
 * Finds a memory-backed directory for temporary files. Tests kill processes, not machines, so a real disk adds no
 * coverage, and servers would spend most of their time waiting for it.
 *
 * @returns The directory. Null if there is no suitable one or TMPDIR is set.
 */
export async function findMemory(): Promise<string | null> {
  if (Deno.env.has("TMPDIR")) return null;
  try {
    const mounts = await Deno.readTextFile("/proc/mounts");
    const mount = mounts.split("\n").map((line) => line.split(" ")).find(([, path]) => path === MEMORY);
    // Tests execute scripts from this directory.
    if (mount?.[3]?.split(",").includes("noexec") ?? true) return null;
    const { bavail, bsize } = await statfs(MEMORY);
    const { available } = Deno.systemMemoryInfo();
    return Math.min(bavail * bsize, available) < NEEDED_BYTES ? null : MEMORY;
  } catch (error) {
    if (error instanceof Deno.errors.NotFound) return null;
    throw error;
  }
}
