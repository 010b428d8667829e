// The router, pgraft's proxy, serves its clients on worker threads of the agent, the pgraft process of a node. The
// steps run in order: the first stops one such thread on the primary's node, and a later one resumes it.

import { assertEquals } from "@std/assert";
import { present } from "../../../base/mod.ts";
import { runCtl, tryCtl } from "../../kits/postgres/live_ctl_kit.ts";
import type { PgCluster, PgNode } from "../../kits/postgres/mod.ts";
import { untilTrue } from "../../kits/postgres/router_step_kit.ts";
import { openTestSession, withSessionCluster } from "../../kits/postgres/session_kit.ts";

/** Request numbers of ptrace(2). Unlike SIGSTOP, it can stop a single thread. */
const PTRACE = { seize: 0x4206, interrupt: 0x4207, detach: 17 };
/** How Deno names the thread of a worker. The router has the only ones in this test. */
const WORKER_THREAD = /^worker-\d+$/m;

function findRouterThreadId(pid: number): number {
  const tasks = `/proc/${pid}/task`;
  const threadIds = [...Deno.readDirSync(tasks)].map(({ name }) => Number(name));
  const isWorker = (id: number): boolean => WORKER_THREAD.test(Deno.readTextFileSync(`${tasks}/${id}/comm`));
  return present(threadIds.find(isWorker), "a thread of the router");
}

/** Stops one thread of a node's router, and no other, until the result is disposed of. */
function stopRouterThread({ agent }: PgNode): Disposable {
  const threadId = findRouterThreadId(agent.process().pid);
  const libc = Deno.dlopen("libc.so.6", { ptrace: { parameters: ["i32", "i32", "usize", "usize"], result: "i32" } });
  const ptrace = (request: number): void => {
    // These requests need neither an address nor data.
    const result = libc.symbols.ptrace(request, threadId, 0n, 0n);
    assertEquals(result, 0, "ptrace() has failed");
  };

  ptrace(PTRACE.seize);
  ptrace(PTRACE.interrupt);
  return {
    [Symbol.dispose]: () => {
      ptrace(PTRACE.detach);
      libc.close();
    },
  };
}

async function httpStatusOf({ agent }: PgNode, path: string): Promise<unknown> {
  return (await agent.client.request("GET", path)).status;
}

async function isHangReported(cluster: PgCluster): Promise<boolean> {
  const { out } = await tryCtl(cluster, "health --json");
  return out.includes("thread is not responding");
}

Deno.test("a hung router thread", (t) =>
  withSessionCluster({}, async (cluster) => {
    const { primary } = await cluster.settled();
    await using session = await openTestSession(primary.router.readWrite);
    // The history lists each change of primary.
    const historyBefore = await runCtl(cluster, "history --json");
    using hang = new DisposableStack();

    await t.step("is reported by ctl health", async () => {
      hang.use(stopRouterThread(primary));

      await untilTrue("the hang is reported", () => isHangReported(cluster));
    });

    await t.step("fails the router's readiness probe, but not the node's other probes", async () => {
      assertEquals(await httpStatusOf(primary, "/readyz/router"), 503);
      assertEquals(await httpStatusOf(primary, "/livez"), 200);
      assertEquals(await httpStatusOf(primary, "/primary"), 200);
    });

    await t.step("is logged", async () => {
      // A poll of its own writes this line, so the self-test may have reported the hang first.
      await untilTrue("the hang is logged", () => primary.agent.output().includes("code=router_thread_hung"));
    });

    await t.step("leaves the primary writable for direct connections", async () => {
      await primary.query("create table written ()");
    });

    await t.step("counts as healthy again once it resumes", async () => {
      hang.dispose();

      await untilTrue("the hang is no longer reported", async () => !await isHangReported(cluster));
      assertEquals(await httpStatusOf(primary, "/readyz/router"), 200);
    });

    await t.step("has not ended the router's session", async () => {
      assertEquals(await session.value("select 1"), "1");
    });

    await t.step("has caused no failover", async () => {
      assertEquals(await runCtl(cluster, "history --json"), historyBefore);
    });
  }));
