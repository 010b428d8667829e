import { assertEquals } from "@std/assert";
import { dirname, join } from "node:path";
import { readMemoryLimit } from "./cgroup.ts";

Deno.test("the memory limit is the lowest on the way to the process's cgroup", async () => {
  const cases: [string, Record<string, string>, number][] = [
    ["0::/\n", { "memory.max": "1000\n" }, 1000],
    ["0::/a/b\n", { "a/memory.max": "500\n", "a/b/memory.max": "max\n", "c/memory.max": "5\n" }, 500],
    ["4:memory:/docker/x\n1:cpu:/\n", { "memory/memory.limit_in_bytes": "700\n" }, 700],
    ["4:memory:/\n", { "memory/memory.limit_in_bytes": "9223372036854771712\n" }, Infinity],
    ["", {}, Infinity],
  ];
  for (const [own, limits, expected] of cases) {
    const root = await Deno.makeTempDir();
    try {
      const files = Object.entries(limits).map(([path, text]) => [`sys/fs/cgroup/${path}`, text] as const);
      for (const [path, text] of [["proc/self/cgroup", own] as const, ...files]) {
        await Deno.mkdir(dirname(join(root, path)), { recursive: true });
        await Deno.writeTextFile(join(root, path), text);
      }
      assertEquals(await readMemoryLimit(root), expected, own);
    } finally {
      await Deno.remove(root, { recursive: true });
    }
  }
});
