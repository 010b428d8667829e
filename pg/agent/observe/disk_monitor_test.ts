import { assertEquals } from "@std/assert";
import type { FreeSpace } from "../../instance/mod.ts";
import { isDiskFull } from "../../policy/mod.ts";
import type { Context } from "../core/context.ts";
import { DiskMonitor } from "./disk_monitor.ts";

const FREE_BYTES = 100 * 1024 ** 3;

/** A monitor that has taken one sample. */
async function sampledMonitor(space: FreeSpace): Promise<DiskMonitor> {
  const stop = new AbortController();
  const ctx = {
    scope: { signal: stop.signal },
    pg: { data: { freeSpace: () => Promise.resolve(space) } },
    nowMs: 0,
    pause: () => Promise.resolve(stop.abort()),
  };
  const monitor = new DiskMonitor(ctx as unknown as Context);
  await monitor.measureUntilStopped();
  return monitor;
}

Deno.test("a disk without inodes is full although it has free bytes", async () => {
  const monitor = await sampledMonitor({ freeBytes: FREE_BYTES, freeInodes: 0 });

  assertEquals(isDiskFull(monitor.latestFreeBytes), true);
  assertEquals(isDiskFull(monitor.lowestFreeBytes), true);
});

Deno.test("a standby that is about to run out of inodes does not offer to replace a full primary", async () => {
  const almostFull = await sampledMonitor({ freeBytes: FREE_BYTES, freeInodes: 100 });
  const uncounted = await sampledMonitor({ freeBytes: FREE_BYTES });

  assertEquals(isDiskFull(almostFull.latestFreeBytes), false);
  assertEquals(almostFull.hasSpace, false);
  assertEquals(uncounted.hasSpace, true);
});

Deno.test("a standby whose WAL disk was created with few inodes offers to replace a full primary", async () => {
  // An empty ext4 of 1 GB with the usage type largefile.
  const monitor = await sampledMonitor({ freeBytes: 1024 ** 3, freeInodes: 1013 });

  assertEquals(monitor.hasSpace, true);
});
