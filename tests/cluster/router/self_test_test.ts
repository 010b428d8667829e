// Each router periodically tests itself by connecting through its own port, as a client would.

import { assertEquals, assertMatch, assertStringIncludes } from "@std/assert";
import { join } from "node:path";
import type { RouterJson } from "../../../server/router/schemas.ts";
import type { SelfTestJson } from "../../../server/router/self_test/schemas.ts";
import type { ClusterJson } from "../../../server/status/schemas.ts";
import { until } from "../../kits/nodes/mod.ts";
import { runCtl, tryCtl } from "../../kits/postgres/live_ctl_kit.ts";
import { type PgClusterOptions, type PgNode, withPgCluster } from "../../kits/postgres/mod.ts";
import { startStandaloneRouter } from "../../kits/postgres/standalone_router.ts";

/** With these parameters no handshake succeeds, because the nodes' certificates are ECDSA. */
const UNUSABLE_TLS = ["ssl_ciphers=ECDHE-RSA-AES256-GCM-SHA384", "ssl_max_protocol_version=TLSv1.2"];

const MODES: Readonly<Record<string, PgClusterOptions>> = {
  "terminates TLS": {},
  "passes TLS through": { flags: { "router-tls": "passthrough" } },
  "expects the PROXY protocol": { flags: { "router-proxy-protocol": "true" } },
  "has no TLS": { isHandWritten: true },
  "has an ident rule for all clients": { hba: ["host all pgraft_login_check 127.0.0.0/8 ident"] },
};

/** What PostgreSQL logs when the agent reloads its configuration, and at the end of a checkpoint. */
const ROUTINE_LINE = /received SIGHUP|" changed to "|checkpoint complete|^$/;

/** Returns PostgreSQL's log without its routine lines. */
function serverLogOf({ agent }: PgNode): string[] {
  const lines = Deno.readTextFileSync(join(agent.directory, "run", "server.log")).split("\n");
  return lines.filter((line) => !ROUTINE_LINE.test(line));
}

async function probeStatusOf({ agent }: PgNode, path: string): Promise<unknown> {
  return (await agent.client.request("GET", path)).status;
}

function untilSelfTestState(node: PgNode, state: SelfTestJson["state"]): Promise<true> {
  return until(async () => {
    const metrics = await node.agent.client.request("GET", "/metrics");
    return JSON.stringify(metrics).includes(String.raw`pgraft_router_self_test{state=\"${state}\"} 1`) || null;
  }, { what: `the router's self-test state is ${state}` });
}

for (const [mode, options] of Object.entries(MODES)) {
  Deno.test(`a router that ${mode} passes its self-tests, which neither it nor PostgreSQL counts or logs`, () =>
    withPgCluster({ ...options, size: 1 }, async (cluster) => {
      const { primary } = await cluster.settled();
      await untilSelfTestState(primary, "passing");
      const linesBefore = serverLogOf(primary).length;
      const statsBefore = await primary.agent.client.read<RouterJson>("/v1/router");

      // A router that resumes starts without results, so passing again takes a new test. The second test gives
      // PostgreSQL the time to log the first.
      for (let tests = 0; tests < 2; tests++) {
        await runCtl(cluster, "node router drain");
        await untilSelfTestState(primary, "drained");
        await runCtl(cluster, "node router resume");
        await untilSelfTestState(primary, "passing");
      }

      assertEquals(serverLogOf(primary).slice(linesBefore), []);
      assertEquals(await primary.agent.client.read<RouterJson>("/v1/router"), statsBefore);
      assertEquals(primary.agent.output().match(/router_(session_closed|client_rejected|login_failed)/), null);
    }));
}

Deno.test("TLS parameters that lock clients out are reported and fail the routers' probes, but cause no failover", () =>
  withPgCluster({}, async (cluster) => {
    const { primary } = await cluster.settled();
    await using standalone = await startStandaloneRouter(cluster, "web");
    const history = await runCtl(cluster, "history --json");

    await runCtl(cluster, `config set ${UNUSABLE_TLS.join(" ")}`);

    for (const node of cluster.nodes) {
      const findings = await until(async () => {
        const { findings } = await node.agent.client.read<ClusterJson>("/v1/cluster");
        const failing = findings.filter(({ code }) => code === "router_failing");
        return failing.length === cluster.nodes.length ? failing : null;
      }, { what: `node ${node.id} reports every router` });
      for (const { text } of findings) assertMatch(text, /TLS error: .*handshake failure/);
      await until(async () => await probeStatusOf(node, "/readyz/router") === 503 || null, { what: "the probe fails" });
    }
    await until(async () => !await standalone.isReady() || null, { what: "the standalone router's probe fails" });
    assertStringIncludes((await tryCtl(cluster, "status")).out, "Needs attention");
    assertEquals(await probeStatusOf(primary, "/readyz"), 200);

    await runCtl(cluster, "config set --unset ssl_ciphers --unset ssl_max_protocol_version");

    await Promise.all(cluster.nodes.map((node) => untilSelfTestState(node, "passing")));
    await until(async () => await standalone.isReady() || null, { what: "the standalone router's probe passes" });
    assertEquals(await probeStatusOf(primary, "/readyz/router"), 200);
    assertEquals(await runCtl(cluster, "history --json"), history);
  }));
