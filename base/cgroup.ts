import { join } from "node:path";

/** The lowest memory limit of this process's cgroup and those above it, in either version; Infinity without one. */
export async function readMemoryLimit(root = "/"): Promise<number> {
  const read = (...path: string[]): Promise<string> => Deno.readTextFile(join(root, ...path)).catch(() => "");
  let least = Infinity;
  for (const [, isOld, path = ""] of (await read("proc/self/cgroup")).matchAll(/^\d+:(memory)?:(.*)$/gm)) {
    const names = path.split("/");
    for (let depth = 1; depth <= names.length; depth++) {
      const [top, file] = isOld ? ["memory", "memory.limit_in_bytes"] : ["", "memory.max"];
      least = Math.min(least, Number(await read("sys/fs/cgroup", top, ...names.slice(0, depth), file)) || Infinity);
    }
  }
  // Version 1 writes "no limit" as a huge number.
  return least < Number.MAX_SAFE_INTEGER ? least : Infinity;
}
