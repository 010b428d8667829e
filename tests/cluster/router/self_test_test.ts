// A router, pgraft's proxy on each node, periodically tests itself by connecting through its own port as a client
// would. A standalone router does the same in a process of its own. The steps of a test share a cluster and run in
// order.

import { assertEquals, assertMatch, assertNotMatch, assertStringIncludes } from "@std/assert";
import { join } from "node:path";
import type { SelfTestJson } from "../../../server/router/self_test/schemas.ts";
import type { ClusterJson } from "../../../server/status/schemas.ts";
import { okValue, until } from "../../kits/nodes/mod.ts";
import { runCtl, tryCtl } from "../../kits/postgres/live_ctl_kit.ts";
import { type PgCluster, type PgClusterOptions, type PgNode, withPgCluster } from "../../kits/postgres/mod.ts";
import { routerOf } from "../../kits/postgres/router_kit.ts";
import { untilTrue } from "../../kits/postgres/router_step_kit.ts";
import { runSteps } from "../../kits/postgres/scenario_kit.ts";
import { startStandaloneRouter } from "../../kits/postgres/standalone_router.ts";

/** What PostgreSQL logs when pgraft reloads its configuration, and at the end of a checkpoint. */
const ROUTINE_LINE = /received SIGHUP|" changed to "|checkpoint complete|^$/;

/** Returns PostgreSQL's log without its routine lines. */
function serverLogOf({ agent }: PgNode): string[] {
  const lines = Deno.readTextFileSync(join(agent.directory, "run", "server.log")).split("\n");
  return lines.filter((line) => !ROUTINE_LINE.test(line));
}

async function httpStatusOf({ agent }: PgNode, path: string): Promise<unknown> {
  return (await agent.client.request("GET", path)).status;
}

function untilSelfTestIs({ agent }: PgNode, state: SelfTestJson["state"]): Promise<void> {
  return untilTrue(`the router's self-test state is ${state}`, async () => {
    const metrics = String(okValue(await agent.client.request("GET", "/metrics")));
    return metrics.includes(`pgraft_router_self_test{state="${state}"} 1`);
  });
}

/** Makes a router pass another self-test. A drain closes it to new clients, and it resumes without earlier results. */
async function passNewSelfTest(cluster: PgCluster, node: PgNode): Promise<void> {
  await runCtl(cluster, "node router drain");
  await untilSelfTestIs(node, "drained");
  await runCtl(cluster, "node router resume");
  await untilSelfTestIs(node, "passing");
}

const SETUPS: readonly { name: string; options: PgClusterOptions }[] = [
  { name: "terminates TLS", options: {} },
  { name: "passes TLS through", options: { flags: { "router-tls": "passthrough" } } },
  { name: "expects the PROXY protocol", options: { flags: { "router-proxy-protocol": "true" } } },
  // A cluster that is configured by hand has no certificates.
  { name: "has no TLS", options: { isHandWritten: true } },
  // The self-test begins a login as this role.
  { name: "is subject to an ident rule", options: { hba: ["host all pgraft_login_check 127.0.0.0/8 ident"] } },
];

for (const { name, options } of SETUPS) {
  Deno.test(`the self-tests of a router that ${name}`, (t) =>
    withPgCluster({ ...options, size: 1 }, async (cluster) => {
      const { primary } = await cluster.settled();
      await untilSelfTestIs(primary, "passing");
      const linesBefore = serverLogOf(primary).length;
      const statisticsBefore = await routerOf(primary);

      await t.step("pass", async () => {
        await passNewSelfTest(cluster, primary);
        // The second gives PostgreSQL the time to log the first, if it does.
        await passNewSelfTest(cluster, primary);
      });

      await t.step("leave nothing in PostgreSQL's log", () => {
        assertEquals(serverLogOf(primary).slice(linesBefore), []);
      });

      await t.step("do not count in the router's statistics", async () => {
        assertEquals(await routerOf(primary), statisticsBefore);
      });

      await t.step("are not logged as clients by the router", () => {
        assertNotMatch(primary.agent.output(), /router_(session_closed|client_rejected|login_failed)/);
      });
    }));
}

/** The only cipher that this allows needs an RSA certificate. The nodes' are ECDSA, so no handshake succeeds. */
const UNUSABLE_TLS = "ssl_ciphers=ECDHE-RSA-AES256-GCM-SHA384 ssl_max_protocol_version=TLSv1.2";

/** Waits until a node's status reports the routers of all nodes as failing, and returns the messages. */
function untilReportsAllRouters(cluster: PgCluster, node: PgNode): Promise<string[]> {
  return until(async () => {
    const { findings } = await node.agent.client.read<ClusterJson>("/v1/cluster");
    const messages = findings.filter(({ code }) => code === "router_failing").map(({ text }) => text);
    return messages.length === cluster.nodes.length ? messages : null;
  }, { what: `node ${node.id} reports every router` });
}

Deno.test("when TLS parameters lock all clients out,", (t) =>
  withPgCluster({}, async (cluster) => {
    const { primary } = await cluster.settled();
    await using standalone = await startStandaloneRouter(cluster, "web");
    // The history lists each change of primary.
    const historyBefore = await runCtl(cluster, "history --json");
    await runCtl(cluster, `config set ${UNUSABLE_TLS}`);

    await runSteps(t, cluster, [
      ["every node reports the handshake failure of every router", async () => {
        for (const node of cluster.nodes) {
          const messages = await untilReportsAllRouters(cluster, node);

          for (const message of messages) assertMatch(message, /TLS error: .*handshake failure/);
        }
      }],

      ["the nodes' routers fail their readiness probes", async () => {
        for (const node of cluster.nodes) {
          await untilTrue("the probe fails", async () => await httpStatusOf(node, "/readyz/router") === 503);
        }
      }],

      ["a standalone router fails its readiness probe", async () => {
        await untilTrue("the probe fails", async () => !await standalone.isReady());
      }],

      ["ctl status asks for attention", async () => {
        const { out } = await tryCtl(cluster, "status");

        assertStringIncludes(out, "Needs attention");
      }],

      ["the primary's node itself stays ready", async () => {
        assertEquals(await httpStatusOf(primary, "/readyz"), 200);
      }],

      ["all routers recover once the parameters are removed", async () => {
        await runCtl(cluster, "config set --unset ssl_ciphers --unset ssl_max_protocol_version");

        await Promise.all(cluster.nodes.map((node) => untilSelfTestIs(node, "passing")));
        await untilTrue("the standalone router is ready", standalone.isReady);
        assertEquals(await httpStatusOf(primary, "/readyz/router"), 200);
      }],

      ["no failover has happened", async () => {
        assertEquals(await runCtl(cluster, "history --json"), historyBefore);
      }],
    ]);
  }));
