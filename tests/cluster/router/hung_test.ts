import { assertEquals, assertStringIncludes } from "@std/assert";
import { present } from "../../../base/mod.ts";
import { until } from "../../kits/nodes/mod.ts";
import { runCtl, tryCtl } from "../../kits/postgres/live_ctl_kit.ts";
import { openTestSession, withSessionCluster } from "../../kits/postgres/session_kit.ts";

/** Request numbers of ptrace(2). Unlike SIGSTOP, it can stop a single thread. */
const PTRACE = { seize: 0x4206, interrupt: 0x4207, detach: 17 };
/** How Deno names the thread of a worker. The router has the only ones in this test. */
const WORKER_THREAD = /^worker-\d+$/m;

/** Stops one thread of a process's router, and no other. */
function freezeRouterThread(pid: number): Disposable {
  const tasks = `/proc/${pid}/task`;
  const { name } = present(
    [...Deno.readDirSync(tasks)].find(({ name }) => WORKER_THREAD.test(Deno.readTextFileSync(`${tasks}/${name}/comm`))),
    "a thread of the router",
  );
  const libc = Deno.dlopen("libc.so.6", { ptrace: { parameters: ["i32", "i32", "usize", "usize"], result: "i32" } });
  const ptrace = (request: number): void => assertEquals(libc.symbols.ptrace(request, Number(name), 0n, 0n), 0);
  ptrace(PTRACE.seize);
  ptrace(PTRACE.interrupt);
  return {
    [Symbol.dispose]: () => {
      ptrace(PTRACE.detach);
      libc.close();
    },
  };
}

Deno.test("a hung router thread is reported and fails /readyz/router, but causes no failover", () =>
  withSessionCluster({}, async (cluster) => {
    const { primary } = await cluster.settled();
    const { agent, router } = primary;
    const statusOf = async (path: string): Promise<unknown> => (await agent.client.request("GET", path)).status;
    const untilHealthReports = ({ isHung }: { isHung: boolean }): Promise<unknown> =>
      until(
        async () =>
          (await tryCtl(cluster, "health --json")).out.includes("thread is not responding") === isHung || null,
        {
          what: `health ${isHung ? "reports" : "no longer reports"} the hung thread`,
          timeoutMs: 60_000,
        },
      );

    await using session = await openTestSession(router.readWrite);
    const history = await runCtl(cluster, "history --json");

    {
      using _frozen = freezeRouterThread(agent.process().pid);
      await untilHealthReports({ isHung: true });
      assertEquals(await Promise.all(["/readyz/router", "/livez", "/primary"].map(statusOf)), [503, 200, 200]);
      assertStringIncludes(agent.output(), "code=router_thread_hung");
      await primary.query("create table written ()");
    }

    await untilHealthReports({ isHung: false });
    assertEquals(await statusOf("/readyz/router"), 200);
    assertEquals(await session.value("select 1"), "1");
    assertEquals(await runCtl(cluster, "history --json"), history);
  }));
