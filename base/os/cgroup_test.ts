// The tests read fake cgroup trees. A line of /proc/self/cgroup is "0::PATH" in cgroup v2, and "ID:CONTROLLERS:PATH"
// in v1. A container sees its own cgroup as the root of the tree.

import { assertEquals } from "@std/assert";
import { dirname, join } from "node:path";
import { withTempDirectory } from "../../tests/kits/base/directory.ts";
import { readAvailableMemory, readCpuGroup, readMemoryLimit } from "./cgroup.ts";

interface CgroupTree {
  /** The content of /proc/self/cgroup. */
  readonly membership: string;
  /** The files below /sys/fs/cgroup. */
  readonly files: Record<string, string>;
}

/** Calls `read` on a temporary root directory that holds this tree. */
function readFrom<T>(read: (root: string) => T | Promise<T>, { membership, files }: CgroupTree): Promise<T> {
  return withTempDirectory(async (root) => {
    await createFile(join(root, "proc/self/cgroup"), membership);
    for (const [path, text] of Object.entries(files)) await createFile(join(root, "sys/fs/cgroup", path), text);
    return await read(root);
  });
}

async function createFile(path: string, text: string): Promise<void> {
  await Deno.mkdir(dirname(path), { recursive: true });
  await Deno.writeTextFile(path, text);
}

Deno.test("readMemoryLimit() reads a v2 limit", async () => {
  const limit = await readFrom(readMemoryLimit, { membership: "0::/\n", files: { "memory.max": "1000\n" } });

  assertEquals(limit, 1000);
});

Deno.test("readMemoryLimit() applies the limit of an ancestor, but not that of an unrelated cgroup", async () => {
  const limit = await readFrom(readMemoryLimit, {
    membership: "0::/parent/own\n",
    files: { "parent/memory.max": "500\n", "parent/own/memory.max": "max\n", "unrelated/memory.max": "5\n" },
  });

  assertEquals(limit, 500);
});

Deno.test("readMemoryLimit() reads the v1 limit of a container", async () => {
  const limit = await readFrom(readMemoryLimit, {
    membership: "4:memory:/docker/x\n1:cpu:/\n",
    files: { "memory/memory.limit_in_bytes": "700\n" },
  });

  assertEquals(limit, 700);
});

Deno.test("readMemoryLimit() returns Infinity for the huge number that means unlimited in v1", async () => {
  const limit = await readFrom(readMemoryLimit, {
    membership: "4:memory:/\n",
    files: { "memory/memory.limit_in_bytes": "9223372036854771712\n" },
  });

  assertEquals(limit, Infinity);
});

Deno.test("readMemoryLimit() returns Infinity without cgroups", async () => {
  const limit = await readFrom(readMemoryLimit, { membership: "", files: {} });

  assertEquals(limit, Infinity);
});

Deno.test("readAvailableMemory() counts the page cache as available, but not shared memory", async () => {
  // The page cache is inactive_file plus active_file. The counter "file" also includes shmem.
  const available = await readFrom(readAvailableMemory, {
    membership: "0::/\n",
    files: {
      "memory.max": "1000",
      "memory.current": "900",
      "memory.stat": "file 800\nshmem 500\ninactive_file 200\nactive_file 100\n",
    },
  });

  assertEquals(available, 1000 - 900 + 200 + 100);
});

Deno.test("readAvailableMemory() uses the v1 counters that include child cgroups", async () => {
  const available = await readFrom(readAvailableMemory, {
    membership: "4:memory:/\n",
    files: {
      "memory/memory.limit_in_bytes": "1000",
      "memory/memory.usage_in_bytes": "900",
      "memory/memory.stat": "active_file 5\ntotal_active_file 50\n",
    },
  });

  assertEquals(available, 1000 - 900 + 50);
});

Deno.test("readAvailableMemory() is limited by an ancestor that has less left", async () => {
  const available = await readFrom(readAvailableMemory, {
    membership: "0::/own\n",
    files: { "memory.max": "1000", "memory.current": "900", "own/memory.max": "800", "own/memory.current": "100" },
  });

  assertEquals(available, 1000 - 900);
});

// A CPU quota is the microseconds of CPU time per period. In v2, cpu.max holds "QUOTA PERIOD", and `cores` is
// their ratio. `readCpuGroup()` returns null unless the process has a quota or is in a container. In v2, only a
// container has a cpu.max at the root of its tree.

Deno.test("readCpuGroup() reads the quota and the throttling of a v2 container", async () => {
  const group = await readFrom(readCpuGroup, {
    membership: "0::/\n",
    files: { "cpu.max": "50000 100000\n", "cpu.stat": "nr_periods 9\nnr_throttled 7\n" },
  });

  assertEquals(group, { cores: 0.5, throttled: 7 });
});

Deno.test("readCpuGroup() returns the group of a v2 container without a quota", async () => {
  const group = await readFrom(readCpuGroup, { membership: "0::/\n", files: { "cpu.max": "max 100000\n" } });

  assertEquals(group, { cores: Infinity, throttled: 0 });
});

Deno.test("readCpuGroup() returns null in the root cgroup of a v2 host", async () => {
  const group = await readFrom(readCpuGroup, { membership: "0::/\n", files: {} });

  assertEquals(group, null);
});

Deno.test("readCpuGroup() returns null on a v2 host without a quota", async () => {
  const group = await readFrom(readCpuGroup, { membership: "0::/own\n", files: { "own/cpu.max": "max 100000\n" } });

  assertEquals(group, null);
});

Deno.test("readCpuGroup() reads a quota on a v2 host", async () => {
  const group = await readFrom(readCpuGroup, { membership: "0::/own\n", files: { "own/cpu.max": "200000 100000\n" } });

  assertEquals(group, { cores: 2, throttled: 0 });
});

const V1_NO_QUOTA = "-1\n";
const V1_CONTAINER_ROOT = { "cpu/cpu.cfs_quota_us": V1_NO_QUOTA, "cpu/cpu.cfs_period_us": "100000\n" };
/** Only the root cgroup of a host has a release_agent. */
const V1_HOST_ROOT = { ...V1_CONTAINER_ROOT, "cpu/release_agent": "" };

Deno.test("readCpuGroup() returns the group of a v1 container without a quota", async () => {
  const group = await readFrom(readCpuGroup, {
    membership: "2:cpuset:/\n1:cpu,cpuacct:/docker/x\n",
    files: V1_CONTAINER_ROOT,
  });

  assertEquals(group, { cores: Infinity, throttled: 0 });
});

Deno.test("readCpuGroup() reads the v1 quota on a host that has both versions", async () => {
  const group = await readFrom(readCpuGroup, {
    membership: "2:cpuacct:/\n1:cpu:/own\n0::/\n",
    files: { ...V1_HOST_ROOT, "cpu/own/cpu.cfs_quota_us": "10000\n", "cpu/own/cpu.cfs_period_us": "100000\n" },
  });

  assertEquals(group, { cores: 0.1, throttled: 0 });
});

Deno.test("readCpuGroup() returns null on a v1 host without a quota", async () => {
  const group = await readFrom(readCpuGroup, {
    membership: "1:cpu:/own\n",
    files: { ...V1_HOST_ROOT, "cpu/own/cpu.cfs_quota_us": V1_NO_QUOTA, "cpu/own/cpu.cfs_period_us": "100000\n" },
  });

  assertEquals(group, null);
});
