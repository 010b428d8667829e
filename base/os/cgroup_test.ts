// The tests build fake cgroup trees. In each case, the first text is the content of /proc/self/cgroup ("0::" is cgroup
// v2, the others are v1), and the files are relative to /sys/fs/cgroup.

import { assertEquals } from "@std/assert";
import { dirname, join } from "node:path";
import { readAvailableMemory, readCpuGroup, readMemoryLimit } from "./cgroup.ts";

Deno.test("readMemoryLimit() returns the lowest limit of the process's cgroup and its ancestors", async () => {
  const cases: [string, Record<string, string>, number][] = [
    ["0::/\n", { "memory.max": "1000\n" }, 1000],
    ["0::/a/b\n", { "a/memory.max": "500\n", "a/b/memory.max": "max\n", "c/memory.max": "5\n" }, 500],
    ["4:memory:/docker/x\n1:cpu:/\n", { "memory/memory.limit_in_bytes": "700\n" }, 700],
    // This is how cgroup v1 spells "unlimited".
    ["4:memory:/\n", { "memory/memory.limit_in_bytes": "9223372036854771712\n" }, Infinity],
    ["", {}, Infinity],
  ];
  for (const [procCgroup, limits, expected] of cases) {
    assertEquals(await readFromFakeRoot(procCgroup, limits, readMemoryLimit), expected, procCgroup);
  }
});

Deno.test("readAvailableMemory() counts the page cache as available, but not shared memory", async () => {
  const v1 = { "memory/memory.limit_in_bytes": "1000", "memory/memory.usage_in_bytes": "900" };
  const v2 = { "memory.max": "1000", "memory.current": "900" };

  // Available is the limit, minus the usage, plus the active and inactive file pages.
  const cases: [string, Record<string, string>, number][] = [
    ["0::/\n", { ...v2, "memory.stat": "file 800\nshmem 500\ninactive_file 200\nactive_file 100\n" }, 400],
    ["4:memory:/\n", { ...v1, "memory/memory.stat": "active_file 5\ntotal_active_file 50\n" }, 150],
    ["0::/a\n", { ...v2, "a/memory.max": "800", "a/memory.current": "100" }, 100],
  ];

  for (const [procCgroup, files, expected] of cases) {
    assertEquals(await readFromFakeRoot(procCgroup, files, readAvailableMemory), expected, JSON.stringify(files));
  }
});

Deno.test("readCpuGroup() returns a group only in a container or under a CPU quota", async () => {
  const v1 = (path: string, quota: number) => ({
    [`cpu/${path}/cpu.cfs_quota_us`]: `${quota}\n`,
    [`cpu/${path}/cpu.cfs_period_us`]: "100000\n",
  });
  // Only the host's root cgroup has a release_agent.
  const machine = { ...v1("", -1), "cpu/release_agent": "" };
  const cases: [string, Record<string, string>, [cores: number, throttled: number] | null][] = [
    ["0::/\n", { "cpu.max": "50000 100000\n", "cpu.stat": "nr_periods 9\nnr_throttled 7\n" }, [0.5, 7]],
    ["0::/\n", { "cpu.max": "max 100000\n" }, [Infinity, 0]],
    ["0::/\n", {}, null],
    ["0::/a\n", { "a/cpu.max": "max 100000\n" }, null],
    ["0::/a\n", { "a/cpu.max": "200000 100000\n" }, [2, 0]],
    ["2:cpuset:/\n1:cpu,cpuacct:/docker/x\n", v1("", -1), [Infinity, 0]],
    ["2:cpuacct:/\n1:cpu:/a\n0::/\n", { ...machine, ...v1("a", 10_000) }, [0.1, 0]],
    ["1:cpu:/a\n", { ...machine, ...v1("a", -1) }, null],
  ];
  for (const [procCgroup, files, expected] of cases) {
    const group = await readFromFakeRoot(procCgroup, files, readCpuGroup);
    assertEquals(group && [group.cores, group.throttled], expected, JSON.stringify(files));
  }
});

/** Calls `read` on a temporary root directory that holds these cgroup files. */
async function readFromFakeRoot<T>(
  procCgroup: string,
  groups: Record<string, string>,
  read: (root: string) => T,
): Promise<Awaited<T>> {
  const root = await Deno.makeTempDir();
  try {
    const files = Object.entries(groups).map(([path, text]) => [`sys/fs/cgroup/${path}`, text] as const);
    for (const [path, text] of [["proc/self/cgroup", procCgroup] as const, ...files]) {
      await Deno.mkdir(dirname(join(root, path)), { recursive: true });
      await Deno.writeTextFile(join(root, path), text);
    }
    return await read(root);
  } finally {
    await Deno.remove(root, { recursive: true });
  }
}
