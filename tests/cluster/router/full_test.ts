import { assertEquals, assertRejects } from "@std/assert";
import { until } from "../../kits/nodes/mod.ts";
import { openTestSession, withSessionCluster } from "../../kits/postgres/session_kit.ts";

const MAX_CONNECTIONS = 10;
/** More than one address may keep open before their startup packet, and fewer than the router accepts in total. */
const IDLE_CONNECTIONS = 600;

Deno.test("the status reports a router at max_connections, even before a client is rejected, until sessions end", () =>
  withSessionCluster({ flags: { "router-max-connections": `${MAX_CONNECTIONS}` } }, async (cluster) => {
    const { primary } = await cluster.settled();
    const isReported = async (): Promise<boolean> =>
      (await cluster.view()).findings.some(({ code }) => code === "router_failing");

    await using sessions = new AsyncDisposableStack();
    for (let count = 0; count < MAX_CONNECTIONS; count++) sessions.use(await openTestSession(primary.router.readWrite));
    await until(async () => await isReported() || null, { what: "the router is reported as full" });
    assertEquals((await primary.agent.client.request("GET", "/readyz/router")).status, 200);

    await sessions.disposeAsync();
    await until(async () => !await isReported() || null, { what: "the finding is cleared" });
  }));

Deno.test("the status reports a router that has too many connections without a startup packet from its own host", () =>
  withSessionCluster(
    { flags: { "router-max-connections": `${MAX_CONNECTIONS}`, "router-startup-timeout": "1h" } },
    async (cluster) => {
      const { primary } = await cluster.settled();
      const port = primary.router.readWrite;
      using clients = new DisposableStack();
      for (let count = 0; count < IDLE_CONNECTIONS; count++) {
        clients.use(await Deno.connect({ hostname: "127.0.0.1", port }));
      }

      await until(async () => {
        await assertRejects(() => openTestSession(port));
        return (await cluster.view()).findings.find(({ code }) => code === "router_failing") ?? null;
      }, { what: "the router is reported as full" });
    },
  ));
