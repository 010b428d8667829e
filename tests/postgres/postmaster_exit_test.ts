import { pidsIn } from "../../base/mod.ts";
import { assert, assertEquals } from "@std/assert";
import { type TestInstance, untilInstance, withKit } from "../kits/pg/instance/instance_kit.ts";

async function postmasterOf({ instance }: TestInstance): Promise<number> {
  const postmaster = await instance.processes.postmaster();
  assert(postmaster !== null);
  return postmaster.pid;
}

function hears(made: TestInstance, pid: number): () => boolean {
  let isHeard = false;
  void made.instance.processes.waitForExit(pid).then((heard) => {
    isHeard = heard;
  });
  return () => isHeard;
}

Deno.test("waitForExit() detects a postmaster's exit although a session survives, and killOrphans() ends that (R23)", () =>
  withKit(async (kit) => {
    const made = await kit.primary("a");
    const pid = await postmasterOf(made);
    const heard = hears(made, pid);
    const [session] = await made.instance.query<{ pid: number }>("select pg_backend_pid() as pid");
    assert(session);
    Deno.kill(session.pid, "SIGSTOP");
    Deno.kill(pid, "SIGKILL");
    await untilInstance("its end is heard", heard);
    assert(pidsIn(made.dataDir).includes(session.pid));
    await made.instance.processes.killOrphans();
    await untilInstance("it has gone", () => !made.instance.processes.isOccupied());
  }));

Deno.test("waitForExit() detects a clean stop, and reports if it cannot watch", () =>
  withKit(async (kit) => {
    const made = await kit.primary("a");
    const pid = await postmasterOf(made);
    const heard = hears(made, pid);
    const [child] = pidsIn(made.dataDir).filter((each) => each !== pid);
    assert(child !== undefined);
    // It can only read, so there is no second end.
    assertEquals(await made.instance.processes.waitForExit(child), false);
    await made.instance.stop("fast");
    await untilInstance("its end is heard", heard);
    assertEquals(await made.instance.processes.waitForExit(pid), false);
  }));
