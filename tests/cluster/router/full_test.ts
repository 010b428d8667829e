// The cluster's status must report a router (pgraft's proxy on each node) that has no room for another client.

import { assertEquals, assertRejects } from "@std/assert";
import type { PgCluster } from "../../kits/postgres/mod.ts";
import { untilTrue } from "../../kits/postgres/router_step_kit.ts";
import { runSteps } from "../../kits/postgres/scenario_kit.ts";
import { openTestSession, withSessionCluster } from "../../kits/postgres/session_kit.ts";

const MAX_CONNECTIONS = 10;
const FLAGS = { "router-max-connections": `${MAX_CONNECTIONS}` };
/**
 * A router has room for up to 1000 further connections that have sent no startup packet, but one client address may use
 * only a part of it. This many exceed that part, but not the total.
 */
const SILENT_CONNECTIONS = 600;

/** Whether the findings (warnings) of the cluster's status include a failing router. */
async function isRouterReported(cluster: PgCluster): Promise<boolean> {
  const { findings } = await cluster.view();
  return findings.some(({ code }) => code === "router_failing");
}

// The steps run in order, and share the sessions that fill the router.
Deno.test("a router at max_connections", (t) =>
  withSessionCluster({ flags: FLAGS }, async (cluster) => {
    const { primary } = await cluster.settled();
    await using sessions = new AsyncDisposableStack();
    for (let count = 0; count < MAX_CONNECTIONS; count++) sessions.use(await openTestSession(primary.router.readWrite));

    await runSteps(t, cluster, [
      ["is reported before it has rejected any client", async () => {
        await untilTrue("the router is reported", () => isRouterReported(cluster));
      }],

      ["still passes its readiness probe", async () => {
        const probe = await primary.agent.client.request("GET", "/readyz/router");

        assertEquals(probe.status, 200);
      }],

      ["is no longer reported once its sessions have ended", async () => {
        await sessions.disposeAsync();

        await untilTrue("the router is no longer reported", async () => !await isRouterReported(cluster));
      }],
    ]);
  }));

Deno.test("a router is reported if silent connections from its own host lock out that host's clients", () =>
  // The long timeout keeps the router from closing the silent connections.
  withSessionCluster({ flags: { ...FLAGS, "router-startup-timeout": "1h" } }, async (cluster) => {
    const { primary } = await cluster.settled();
    const port = primary.router.readWrite;

    using connections = new DisposableStack();
    for (let count = 0; count < SILENT_CONNECTIONS; count++) {
      connections.use(await Deno.connect({ hostname: "127.0.0.1", port }));
    }

    await untilTrue("the router rejects a client and is reported", async () => {
      await assertRejects(() => openTestSession(port));
      return await isRouterReported(cluster);
    });
  }));
