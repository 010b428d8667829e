import { assert, assertEquals } from "@std/assert";
import { listNames } from "../../../base/mod.ts";
import { RUN_PGRAFT, until } from "../../kits/nodes/mod.ts";
import { runCtl } from "../../kits/postgres/live_ctl_kit.ts";
import { withPgCluster } from "../../kits/postgres/mod.ts";
import { startStandaloneRouter } from "../../kits/postgres/standalone_router.ts";

const FILE_LIMIT = 1024;
const CONNECTIONS = 1500;

Deno.test("a flood of connections to all ports does not exhaust a node's file descriptors", () =>
  withPgCluster(
    { size: 1, command: ["prlimit", `--nofile=${FILE_LIMIT}`, Deno.execPath(), ...RUN_PGRAFT] },
    async (cluster) => {
      const { primary: { agent, router }, epoch } = await cluster.settled();

      using stack = new DisposableStack();
      const ports = [agent.api, agent.raft].map((address) => Number(address.split(":")[1]));
      for (const port of [...ports, router.readWrite, router.readOnly]) {
        for (let count = 0; count < CONNECTIONS; count++) {
          stack.use(await Deno.connect({ hostname: "127.0.0.1", port }));
        }
      }

      // A configuration change needs new files and connections.
      await runCtl(cluster, "config set work_mem=7MB");

      // The limit was in effect, the node still runs, and there was no failover.
      const limits = await Deno.readTextFile(`/proc/${agent.process().pid}/limits`);
      assert(new RegExp(`open files +${FILE_LIMIT} `).test(limits), limits);
      assertEquals([agent.process().status(), (await cluster.settled()).epoch], [null, epoch]);
    },
  ));

Deno.test("a standalone router recovers after a flood on its health port has exhausted its file descriptors", () =>
  withPgCluster({ size: 1, areServices: true }, async (cluster) => {
    await using router = await startStandaloneRouter(cluster, "flooded");
    const limit = await new Deno.Command("prlimit", { args: [`--pid=${router.pid}`, "--nofile=128"] }).output();
    assert(limit.success);

    // The connections close at the end of this block.
    {
      using stack = new DisposableStack();
      for (let count = 0; count < 400; count++) {
        stack.use(await Deno.connect({ hostname: "127.0.0.1", port: router.health }));
      }
      await until(async () => (await listNames(`/proc/${router.pid}/fd`)).length >= 128 || null, {
        what: "the router has no file descriptor left",
      });
    }

    await until(async () => await router.isReady() || null, { what: "the router answers again" });
  }));
