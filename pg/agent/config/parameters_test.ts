import { assertEquals, assertRejects } from "@std/assert";
import type { Context } from "../core/context.ts";
import { ClusterParameters } from "./parameters.ts";
import type { ServerFiles } from "./server_files.ts";

Deno.test("a configuration whose write failed halfway is reloaded once at the next try", async () => {
  let reloads = 0;
  const context = {
    state: { configs: [{ version: 2, parameters: { work_mem: "8MB" } }] },
    options: { parameters: new Map() },
    isUp: true,
    log: () => {},
    pg: { files: { configure: () => Promise.resolve(true) }, reload: () => Promise.resolve(reloads++) },
  };

  // The first write fails. Later ones report no change, so only the failure can cause the reload.
  const errors = [new Error("No space left on device")];
  const files = { isWritten: true, write: () => errors.length ? Promise.reject(errors.pop()) : Promise.resolve(false) };
  const parameters = new ClusterParameters(context as unknown as Context, files as unknown as ServerFiles);

  await assertRejects(() => parameters.reconcile(), Error, "No space");

  await parameters.reconcile();
  assertEquals(reloads, 1);

  // Nothing is pending any more.
  await parameters.reconcile();
  assertEquals(reloads, 1);
});
