import { pidsIn } from "../../base/mod.ts";
import { assert, assertEquals } from "@std/assert";
import { type TestInstance, waitUntil, withInstances } from "../kits/pg/instance/instance_kit.ts";

async function postmasterOf({ instance }: TestInstance): Promise<number> {
  const postmaster = await instance.processes.postmaster();
  assert(postmaster !== null);
  return postmaster.pid;
}

/** Starts to wait for a process, and returns a function that says whether its exit was detected. */
function watchExit(server: TestInstance, pid: number): () => boolean {
  let isDetected = false;
  void server.instance.processes.waitForExit(pid).then((result) => {
    isDetected = result;
  });
  return () => isDetected;
}

Deno.test("waitForExit() detects the postmaster's exit while a backend survives, and killOrphans() kills that (R23)", () =>
  withInstances(async (kit) => {
    const server = await kit.primary("a");
    const pid = await postmasterOf(server);
    const hasExited = watchExit(server, pid);
    const [session] = await server.instance.query<{ pid: number }>("select pg_backend_pid() as pid");
    assert(session);

    // A frozen backend cannot exit with its postmaster.
    Deno.kill(session.pid, "SIGSTOP");
    Deno.kill(pid, "SIGKILL");

    await waitUntil("the exit is detected", hasExited);
    assert(pidsIn(server.dataDir).includes(session.pid));

    await server.instance.processes.killOrphans();
    await waitUntil("the backend has exited", () => !server.instance.processes.isOccupied());
  }));

Deno.test("waitForExit() detects a clean stop, and returns false for a process that it cannot watch", () =>
  withInstances(async (kit) => {
    const server = await kit.primary("a");
    const pid = await postmasterOf(server);
    const hasExited = watchExit(server, pid);
    const [child] = pidsIn(server.dataDir).filter((other) => other !== pid);
    assert(child !== undefined);

    // Only the postmaster holds the write end of the pipe that is watched, so a child cannot be watched.
    assertEquals(await server.instance.processes.waitForExit(child), false);

    await server.instance.stop("fast");
    await waitUntil("the exit is detected", hasExited);

    assertEquals(await server.instance.processes.waitForExit(pid), false);
  }));
