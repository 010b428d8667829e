import { assertEquals } from "@std/assert";
import { until } from "../../kits/nodes/mod.ts";
import { runCtl } from "../../kits/postgres/live_ctl_kit.ts";
import { withPgCluster } from "../../kits/postgres/mod.ts";
import { runClient } from "../../kits/postgres/router_kit.ts";

const CONNECTIONS = 300;

Deno.test("a node that is out of files refuses connections, and serves again afterwards", () =>
  withPgCluster({ size: 1 }, async (cluster) => {
    const { primary: { agent, router } } = await cluster.settled();
    const { pid } = agent.process();
    const limit = (files: number | string): Promise<string> =>
      runClient("prlimit", [`--pid=${pid}`, `--nofile=${files}:`]);
    const [, former = ""] = /^Max open files +(\d+)/m.exec(
      await Deno.readTextFile(`/proc/${pid}/limits`),
    ) ?? [];
    const countFiles = (): number =>
      [...Deno.readDirSync(`/proc/${pid}/fd`)].length;
    const lowered = countFiles() + 50;
    await limit(lowered);
    {
      using stack = new DisposableStack();
      const ports = [agent.api, agent.raft].map((address) =>
        Number(address.split(":")[1])
      );
      for (const port of [...ports, router.readWrite]) {
        for (let count = 0; count < CONNECTIONS; count++) {
          stack.use(await Deno.connect({ hostname: "127.0.0.1", port }));
        }
      }
      await until(() => countFiles() >= lowered || null, {
        what: "the files have run out",
      });
      stack.use(
        await Deno.connect({
          transport: "unix",
          path: `${agent.directory}/api.sock`,
        }),
      );
      await cluster.node(1).query("select pg_sleep(1)");
    }
    await limit(former);
    await cluster.settled();
    await until(() => runCtl(cluster, "status"), { what: "ctl works" });
    await until(
      async () =>
        (await Deno.connect({
          transport: "unix",
          path: `${agent.directory}/api.sock`,
        })).close() ?? true,
      { what: "the socket listens" },
    );
    assertEquals(agent.process().status(), null);
  }));
