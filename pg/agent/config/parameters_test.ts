// Tests how a node applies a new version of the cluster's PostgreSQL parameters. `reconcile()` is called repeatedly: it
// writes the configuration files, and has the server reload them if they may have changed.

import { assertEquals, assertRejects } from "@std/assert";
import type { Context } from "../core/context.ts";
import { ClusterParameters } from "./parameters.ts";
import type { ServerFiles } from "./server_files.ts";

/** A running server whose cluster has a new configuration. Only what `ClusterParameters` uses is stubbed. */
function createServer(): { parameters: ClusterParameters; disk: { isFull: boolean }; reloads: () => number } {
  const disk = { isFull: false };
  let reloads = 0;
  const context = {
    state: { configs: [{ version: 2, parameters: { work_mem: "8MB" } }] },
    options: { parameters: new Map() },
    isUp: true,
    log: () => {},
    pg: { files: { configure: () => Promise.resolve(true) }, reload: () => Promise.resolve(reloads++) },
  };

  // A successful write reports no change, so only an earlier failure can cause a reload.
  const write = (): Promise<boolean> =>
    disk.isFull ? Promise.reject(new Error("No space left on device")) : Promise.resolve(false);
  const files = { isWritten: true, write };
  const parameters = new ClusterParameters(context as unknown as Context, files as unknown as ServerFiles);
  return { parameters, disk, reloads: () => reloads };
}

Deno.test("a configuration whose write failed halfway is reloaded once at the next try", async () => {
  const { parameters, disk, reloads } = createServer();
  disk.isFull = true;
  await assertRejects(() => parameters.reconcile(), Error, "No space");
  disk.isFull = false;

  await parameters.reconcile();
  assertEquals(reloads(), 1);

  await parameters.reconcile();
  assertEquals(reloads(), 1);
});
