// Tests how inodes affect a node's view of its disk. `hasSpace` says whether a standby may take over from a primary
// whose disk is full, for which it needs 128 free inodes.

import { assertEquals } from "@std/assert";
import type { FreeSpace } from "../../instance/mod.ts";
import { isDiskFull } from "../../policy/mod.ts";
import type { Context } from "../core/context.ts";
import { DiskMonitor } from "./disk_monitor.ts";

/** Plenty, so that only the inodes decide. */
const FREE_BYTES = 100 * 1024 ** 3;

/** A monitor that has taken one sample. Its stubbed context stops it at its first pause. */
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

Deno.test("a disk that is about to run out of inodes is not full, but has no space for a takeover", async () => {
  // A disk is full with fewer than 16 free inodes, and 100 is between that and 128.
  const monitor = await sampledMonitor({ freeBytes: FREE_BYTES, freeInodes: 100 });

  assertEquals(isDiskFull(monitor.latestFreeBytes), false);
  assertEquals(monitor.hasSpace, false);
});

Deno.test("a disk that does not count its inodes has space for a takeover", async () => {
  const monitor = await sampledMonitor({ freeBytes: FREE_BYTES });

  assertEquals(monitor.hasSpace, true);
});

Deno.test("an empty disk that was created with few inodes has space for a takeover", async () => {
  // An empty ext4 of 1 GB with the usage type largefile.
  const monitor = await sampledMonitor({ freeBytes: 1024 ** 3, freeInodes: 1013 });

  assertEquals(monitor.hasSpace, true);
});
