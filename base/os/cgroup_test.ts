import { assertEquals } from "@std/assert";
import { dirname, join } from "node:path";
import { readAvailableMemory, readCpuGroup, readMemoryLimit } from "./cgroup.ts";

Deno.test("the memory limit is the lowest on the way to the process's cgroup", async () => {
  const cases: [string, Record<string, string>, number][] = [
    ["0::/\n", { "memory.max": "1000\n" }, 1000],
    ["0::/a/b\n", { "a/memory.max": "500\n", "a/b/memory.max": "max\n", "c/memory.max": "5\n" }, 500],
    ["4:memory:/docker/x\n1:cpu:/\n", { "memory/memory.limit_in_bytes": "700\n" }, 700],
    ["4:memory:/\n", { "memory/memory.limit_in_bytes": "9223372036854771712\n" }, Infinity],
    ["", {}, Infinity],
  ];
  for (const [own, limits, expected] of cases) {
    assertEquals(await readIn(own, limits, readMemoryLimit), expected, own);
  }
});

Deno.test("the page cache counts as available memory, and shared memory does not", async () => {
  const v1 = { "memory/memory.limit_in_bytes": "1000", "memory/memory.usage_in_bytes": "900" };
  const v2 = { "memory.max": "1000", "memory.current": "900" };
  const cases: [string, Record<string, string>, number][] = [
    ["0::/\n", { ...v2, "memory.stat": "file 800\nshmem 500\ninactive_file 200\nactive_file 100\n" }, 400],
    ["4:memory:/\n", { ...v1, "memory/memory.stat": "active_file 5\ntotal_active_file 50\n" }, 150],
    ["0::/a\n", { ...v2, "a/memory.max": "800", "a/memory.current": "100" }, 100],
  ];
  for (const [own, files, expected] of cases) {
    assertEquals(await readIn(own, files, readAvailableMemory), expected, JSON.stringify(files));
  }
});

Deno.test("only a container or a quota makes a CPU group", async () => {
  const v1 = (path: string, quota: number) => ({
    [`cpu/${path}/cpu.cfs_quota_us`]: `${quota}\n`,
    [`cpu/${path}/cpu.cfs_period_us`]: "100000\n",
  });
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
  for (const [own, files, expected] of cases) {
    const group = await readIn(own, files, readCpuGroup);
    assertEquals(group && [group.cores, group.throttled], expected, JSON.stringify(files));
  }
});

/** Reads from a file system that has these cgroups. */
async function readIn<T>(own: string, groups: Record<string, string>, read: (root: string) => T): Promise<Awaited<T>> {
  const root = await Deno.makeTempDir();
  try {
    const files = Object.entries(groups).map(([path, text]) => [`sys/fs/cgroup/${path}`, text] as const);
    for (const [path, text] of [["proc/self/cgroup", own] as const, ...files]) {
      await Deno.mkdir(dirname(join(root, path)), { recursive: true });
      await Deno.writeTextFile(join(root, path), text);
    }
    return await read(root);
  } finally {
    await Deno.remove(root, { recursive: true });
  }
}
