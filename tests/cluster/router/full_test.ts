import { until } from "../../kits/nodes/mod.ts";
import { openTestSession, withSessionCluster } from "../../kits/postgres/session_kit.ts";

const MAX_CONNECTIONS = 10;

Deno.test("the status reports a router at max_connections, even before a client is rejected, until sessions end", () =>
  withSessionCluster({ flags: { "router-max-connections": `${MAX_CONNECTIONS}` } }, async (cluster) => {
    const { primary } = await cluster.settled();
    const isReported = async (): Promise<boolean> =>
      (await cluster.view()).findings.some(({ code }) => code === "router_full");

    await using sessions = new AsyncDisposableStack();
    for (let count = 0; count < MAX_CONNECTIONS; count++) sessions.use(await openTestSession(primary.router.readWrite));
    await until(async () => await isReported() || null, { what: "the router is reported as full" });

    await sessions.disposeAsync();
    await until(async () => !await isReported() || null, { what: "the finding is cleared" });
  }));
