import { join } from "node:path";

/** Reads a file of /proc or /sys; null if it is gone or may not be read. */
export function readKernelFile(path: string): string | null {
  try {
    return Deno.readTextFileSync(path);
  } catch {
    return null;
  }
}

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

/** A cgroup among whose processes the kernel divides the processor time that the group gets. */
interface CpuGroup {
  /** The quota; Infinity for none. */
  readonly cores: number;
  /** In how many periods the quota was used up. */
  readonly throttled: number;
}

/** This process's cgroup, in either version, if it is a container's or has a CPU quota. */
export function readCpuGroup(root = "/"): CpuGroup | null {
  const read = (...path: string[]): string | null => readKernelFile(join(root, ...path));
  const own = read("proc/self/cgroup") ?? "";
  const old = /^\d+:(?:\w+,)*cpu(?:,\w+)*:(.*)$/m.exec(own);
  const [top, file] = old ? ["sys/fs/cgroup/cpu", "cpu.cfs_quota_us"] : ["sys/fs/cgroup", "cpu.max"];
  // A container sees its own cgroup at the top. The machine's top has no cpu.max, and only it has a release_agent.
  const isContainer = read(top, file) !== null && read(top, "release_agent") === null;
  const path = isContainer ? top : join(top, (old ?? /^0::(.*)$/m.exec(own))?.[1] ?? "");
  const [quota, period = read(path, "cpu.cfs_period_us")] = read(path, file)?.split(" ") ?? [];
  const cores = Number(quota) > 0 ? Number(quota) / Number(period) : Infinity;
  if (!isContainer && cores === Infinity) return null;
  return { cores, throttled: Number(/^nr_throttled (\d+)/m.exec(read(path, "cpu.stat") ?? "")?.[1] ?? 0) };
}
