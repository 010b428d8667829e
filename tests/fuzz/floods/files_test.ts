import { assert, assertEquals } from "@std/assert";
import { listNames } from "../../../base/mod.ts";
import { RUN_PGRAFT, until } from "../../kits/nodes/mod.ts";
import { runCtl } from "../../kits/postgres/live_ctl_kit.ts";
import { withPgCluster } from "../../kits/postgres/mod.ts";
import { startStandaloneRouter } from "../../kits/postgres/standalone_router.ts";

const FILE_LIMIT = 1024;
const CONNECTIONS = 1500;

Deno.test("connections to all ports can't exhaust the file descriptors that a node needs", () =>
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
      await runCtl(cluster, "config set work_mem=7MB");
      const limits = await Deno.readTextFile(`/proc/${agent.process().pid}/limits`);
      assert(new RegExp(`open files +${FILE_LIMIT} `).test(limits), limits);
      assertEquals([agent.process().status(), (await cluster.settled()).epoch], [null, epoch]);
    },
  ));

Deno.test("a router that runs out of file descriptors at its health port lives, and answers again", () =>
  withPgCluster({ size: 1, areServices: true }, async (cluster) => {
    await using router = await startStandaloneRouter(cluster, "flooded");
    const limit = await new Deno.Command("prlimit", { args: [`--pid=${router.pid}`, "--nofile=128"] }).output();
    assert(limit.success);
    {
      using stack = new DisposableStack();
      for (let count = 0; count < 400; count++) {
        stack.use(await Deno.connect({ hostname: "127.0.0.1", port: router.health }));
      }
      await until(async () => (await listNames(`/proc/${router.pid}/fd`)).length >= 128 || null, {
        what: "the router has no file left",
      });
    }
    await until(async () => await router.isReady() || null, { what: "the router answers again" });
  }));
