/**
 * Tests `waitForExit()`, which notices a postmaster's exit without polling. It watches a pipe whose write end only the
 * postmaster holds, and resolves to false for a process that it cannot watch. The steps of a test run in order.
 *
 * @module
 */
import { pidsIn } from "../../base/mod.ts";
import { assert, assertEquals } from "@std/assert";
import { type TestInstance, waitUntil, withInstances } from "../kits/pg/instance/instance_kit.ts";

async function postmasterOf({ instance }: TestInstance): Promise<number> {
  const postmaster = await instance.processes.postmaster();
  assert(postmaster !== null);
  return postmaster.pid;
}

/** Calls `waitForExit()` in the background. The returned function says whether that has resolved to true. */
function watchExit(server: TestInstance, pid: number): () => boolean {
  let isDetected = false;
  void server.instance.processes.waitForExit(pid).then((result) => {
    isDetected = result;
  });
  return () => isDetected;
}

// A server counts as stopped only once all of its processes are gone (rule R23 in docs/internals/rules.md).
Deno.test("if the postmaster is killed while a backend survives", (t) =>
  withInstances(async (kit) => {
    const server = await kit.primary("a");
    const pid = await postmasterOf(server);
    const hasExited = watchExit(server, pid);
    const [backend] = await server.instance.query<{ pid: number }>("select pg_backend_pid() as pid");
    assert(backend);

    // A frozen backend cannot exit with its postmaster.
    Deno.kill(backend.pid, "SIGSTOP");
    Deno.kill(pid, "SIGKILL");

    await t.step("waitForExit() does not wait for the backend", async () => {
      await waitUntil("the exit is detected", hasExited);

      assert(pidsIn(server.dataDir).includes(backend.pid));
    });

    await t.step("killOrphans() kills the backend", async () => {
      await server.instance.processes.killOrphans();

      await waitUntil("no process is left", () => !server.instance.processes.isOccupied());
    });
  }));

Deno.test("waitForExit()", (t) =>
  withInstances(async (kit) => {
    const server = await kit.primary("a");
    const pid = await postmasterOf(server);
    const hasExited = watchExit(server, pid);

    await t.step("returns false for a child of the postmaster", async () => {
      const childPid = pidsIn(server.dataDir).find((other) => other !== pid);
      assert(childPid !== undefined);

      assertEquals(await server.instance.processes.waitForExit(childPid), false);
    });

    await t.step("detects a clean stop", async () => {
      await server.instance.stop("fast");

      await waitUntil("the exit is detected", hasExited);
    });

    await t.step("returns false for a postmaster that has already exited", async () => {
      assertEquals(await server.instance.processes.waitForExit(pid), false);
    });
  }));
