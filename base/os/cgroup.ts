/**
 * Reads the memory and CPU limits that a container or a systemd unit imposes on this process, from cgroup v1 or v2. The
 * `root` parameters let tests supply their own /proc and /sys.
 *
 * @module
 */
import { join } from "node:path";
import { nullIfInaccessible, readKernelFile } from "./processes.ts";

/** Where each cgroup version keeps a limit. */
const MEMORY = {
  v1: { mount: "sys/fs/cgroup/memory", file: "memory.limit_in_bytes", usage: "memory.usage_in_bytes", stat: "total_" },
  v2: { mount: "sys/fs/cgroup", file: "memory.max", usage: "memory.current", stat: "" },
};
const CPU = {
  v1: { mount: "sys/fs/cgroup/cpu", file: "cpu.cfs_quota_us" },
  v2: { mount: "sys/fs/cgroup", file: "cpu.max" },
};

/** A cgroup with a memory limit. */
interface MemoryGroup {
  readonly limitBytes: number;
  /** Without the page cache, which the kernel reclaims before it kills a process. */
  readonly usedBytes: number;
}

/** Lists this process's cgroup and its ancestors, as far as they limit memory. */
async function readMemoryGroups(root: string): Promise<MemoryGroup[]> {
  const read = async (...path: string[]): Promise<string> =>
    await Deno.readTextFile(join(root, ...path)).catch(nullIfInaccessible) ?? "";

  // Each line is "ID:CONTROLLERS:PATH". In v2 the list of controllers is empty.
  const memberships = await read("proc/self/cgroup");
  const groups: MemoryGroup[] = [];
  for (const [, controller, path = ""] of memberships.matchAll(/^\d+:(memory)?:(.*)$/gm)) {
    const { mount, file, usage, stat } = controller ? MEMORY.v1 : MEMORY.v2;
    let directory = mount;
    for (const name of path.split("/")) {
      directory = join(directory, name);
      const limitBytes = Number(await read(directory, file));
      // A missing file gives 0. v2 writes "no limit" as "max", and v1 as a huge number.
      const isLimited = limitBytes > 0 && limitBytes < Number.MAX_SAFE_INTEGER;
      if (!isLimited) continue;

      const cacheLines = (await read(directory, "memory.stat")).matchAll(
        RegExp(`^${stat}(?:in)?active_file (\\d+)`, "gm"),
      );
      const cacheBytes = cacheLines.reduce((sum, [, bytes]) => sum + Number(bytes), 0);
      groups.push({ limitBytes, usedBytes: Number(await read(directory, usage)) - cacheBytes });
    }
  }
  return groups;
}

/** The lowest memory limit, in bytes, of this process's cgroup and its ancestors; Infinity if there is none. */
export async function readMemoryLimit(root = "/"): Promise<number> {
  return Math.min(...(await readMemoryGroups(root)).map(({ limitBytes }) => limitBytes));
}

/** How many more bytes this process's cgroup can allocate, within its limits and the machine's memory. */
export async function readAvailableMemory(root = "/"): Promise<number> {
  const headrooms = (await readMemoryGroups(root)).map(({ limitBytes, usedBytes }) => limitBytes - usedBytes);
  return Math.min(Deno.systemMemoryInfo().available, ...headrooms);
}

/** A cgroup whose processes share its CPU time. */
interface CpuGroup {
  /** The quota as a number of cores; Infinity for none. */
  readonly cores: number;
  /** In how many periods the quota was used up. */
  readonly throttled: number;
}

/** This process's cgroup if it is a container's or has a CPU quota; otherwise null. */
export function readCpuGroup(root = "/"): CpuGroup | null {
  const read = (...path: string[]): string | null => readKernelFile(join(root, ...path));

  const memberships = read("proc/self/cgroup") ?? "";
  // A v1 line looks like "4:cpu,cpuacct:/PATH", and the v2 line like "0::/PATH". With both, v1 controls the CPU.
  const v1Path = /^\d+:(?:\w+,)*cpu(?:,\w+)*:(.*)$/m.exec(memberships)?.[1];
  const v2Path = /^0::(.*)$/m.exec(memberships)?.[1];
  const { mount, file } = v1Path === undefined ? CPU.v2 : CPU.v1;

  // A container sees its own cgroup as the root. The host's root has no cpu.max in v2, and a release_agent in v1.
  const isContainer = read(mount, file) !== null && read(mount, "release_agent") === null;
  const directory = isContainer ? mount : join(mount, v1Path ?? v2Path ?? "");

  // v2 has "QUOTA PERIOD" in one file, and v1 a file for each. An unlimited quota is "max" or -1.
  const [quota, v2Period] = read(directory, file)?.split(" ") ?? [];
  const period = v2Period ?? read(directory, "cpu.cfs_period_us");
  const cores = Number(quota) > 0 ? Number(quota) / Number(period) : Infinity;
  if (!isContainer && cores === Infinity) return null;

  const [, throttled = "0"] = /^nr_throttled (\d+)/m.exec(read(directory, "cpu.stat") ?? "") ?? [];
  return { cores, throttled: Number(throttled) };
}
