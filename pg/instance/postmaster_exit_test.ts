import { assert, assertEquals } from "@std/assert";
import {
  type TestInstance,
  untilInstance,
  withKit,
} from "../../tests/kits/pg/instance/instance_kit.ts";
import { waitForPostmasterExit } from "./postmaster.ts";
import { pidsIn } from "./processes.ts";

async function postmasterOf({ instance }: TestInstance): Promise<number> {
  const postmaster = await instance.postmaster();
  assert(postmaster !== null);
  return postmaster.pid;
}

function hears(pid: number): () => boolean {
  let isHeard = false;
  void waitForPostmasterExit(pid).then((heard) => {
    isHeard = heard;
  });
  return () => isHeard;
}

Deno.test("waitForPostmasterExit() hears of a postmaster's end though a session of its does not end, and endOrphans() ends that (R23)", () =>
  withKit(async (kit) => {
    const made = await kit.primary("a");
    const pid = await postmasterOf(made);
    const heard = hears(pid);
    const [session] = await made.instance.query<{ pid: number }>(
      "select pg_backend_pid() as pid",
    );
    assert(session);
    Deno.kill(session.pid, "SIGSTOP");
    Deno.kill(pid, "SIGKILL");
    await untilInstance("its end is heard", heard);
    assert(pidsIn(made.dataDir).includes(session.pid));
    await made.instance.endOrphans();
    await untilInstance(
      "it has gone",
      async () => !await made.instance.isOccupied(),
    );
  }));

Deno.test("waitForPostmasterExit() hears of a stop in order, and says so where there is nothing to hear", () =>
  withKit(async (kit) => {
    const made = await kit.primary("a");
    const pid = await postmasterOf(made);
    const heard = hears(pid);
    const [child] = pidsIn(made.dataDir).filter((each) => each !== pid);
    assert(child !== undefined);
    // It can only read, so there is no second end.
    assertEquals(await waitForPostmasterExit(child), false);
    await made.instance.stop("fast");
    await untilInstance("its end is heard", heard);
    assertEquals(await waitForPostmasterExit(pid), false);
  }));
