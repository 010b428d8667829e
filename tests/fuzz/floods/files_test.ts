/**
 * Tests that floods of idle connections cannot use up a process's file descriptors permanently. A "standalone router"
 * is the connection router when it runs as its own process, outside a node.
 *
 * @module
 */
import { assert, assertEquals, assertMatch } from "@std/assert";
import { listNames } from "../../../base/mod.ts";
import { RUN_PGRAFT, until } from "../../kits/nodes/mod.ts";
import { runCtl } from "../../kits/postgres/live_ctl_kit.ts";
import { withPgCluster } from "../../kits/postgres/mod.ts";
import { startStandaloneRouter } from "../../kits/postgres/standalone_router.ts";

const NODE_FILE_LIMIT = 1024;
const ROUTER_FILE_LIMIT = 128;

/** Opens `count` connections to each port, and keeps them open until disposal. */
async function flood(ports: readonly number[], { count }: { count: number }): Promise<Disposable> {
  using connections = new DisposableStack();
  for (const port of ports) {
    for (let opened = 0; opened < count; opened++) {
      connections.use(await Deno.connect({ hostname: "127.0.0.1", port }));
    }
  }
  return connections.move();
}

function portOf(address: string): number {
  const [_host, port] = address.split(":");
  return Number(port);
}

async function limitOpenFiles(pid: number, limit: number): Promise<void> {
  const { success } = await new Deno.Command("prlimit", { args: [`--pid=${pid}`, `--nofile=${limit}`] }).output();
  assert(success);
}

/** Floods a port until the process has no file descriptor left, and then closes the connections. */
async function exhaustRouterFiles(pid: number, port: number): Promise<void> {
  // Any number well above ROUTER_FILE_LIMIT would do.
  using _flood = await flood([port], { count: 400 });
  await until(async () => {
    const openFiles = await listNames(`/proc/${pid}/fd`);
    return openFiles.length >= ROUTER_FILE_LIMIT || null;
  }, { what: "the router has no file descriptor left" });
}

Deno.test("a node whose every port has more connections than the node may open files", async (t) => {
  const command = ["prlimit", `--nofile=${NODE_FILE_LIMIT}`, Deno.execPath(), ...RUN_PGRAFT];
  await withPgCluster({ size: 1, command }, async (cluster) => {
    const { primary: { agent, router }, epoch } = await cluster.settled();
    const ports = [portOf(agent.api), portOf(agent.raft), router.readWrite, router.readOnly];
    // Each port alone gets more than NODE_FILE_LIMIT.
    using _flood = await flood(ports, { count: 1500 });

    await t.step("accepts a configuration change, which needs new files and connections", async () => {
      await runCtl(cluster, "config set work_mem=7MB");
    });

    await t.step("has not raised its limit", async () => {
      const limits = await Deno.readTextFile(`/proc/${agent.process().pid}/limits`);

      assertMatch(limits, new RegExp(`open files +${NODE_FILE_LIMIT} `));
    });

    await t.step("keeps running", () => {
      const exitStatus = agent.process().status();

      assertEquals(exitStatus, null);
    });

    await t.step("has no failover, which would begin a new epoch", async () => {
      const settled = await cluster.settled();

      assertEquals(settled.epoch, epoch);
    });
  });
});

Deno.test("a standalone router recovers after a flood on its health port has used up its files", async () => {
  // `areServices` gives each node its own session, as systemd does.
  await withPgCluster({ size: 1, areServices: true }, async (cluster) => {
    await using router = await startStandaloneRouter(cluster, "flooded");
    await limitOpenFiles(router.pid, ROUTER_FILE_LIMIT);

    await exhaustRouterFiles(router.pid, router.health);

    await until(async () => await router.isReady() || null, { what: "the router answers again" });
  });
});
