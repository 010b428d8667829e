// Tests `pgraft router` as a process of its own, which reaches the nodes through their API with a token.

import { assertEquals, assertStringIncludes } from "@std/assert";
import { until } from "../../kits/nodes/mod.ts";
import { runCtl } from "../../kits/postgres/live_ctl_kit.ts";
import { authorityFileOf, type PgCluster } from "../../kits/postgres/mod.ts";
import { testOnCluster } from "../../kits/postgres/scenario_kit.ts";
import { openTestSession, OVER_TLS } from "../../kits/postgres/session_kit.ts";
import { startStandaloneRouter } from "../../kits/postgres/standalone_router.ts";
import { servesWithoutMajority } from "./tls.ts";

async function outlivesEveryNode(cluster: PgCluster): Promise<void> {
  await using router = await startStandaloneRouter(cluster, "beside");
  await using writer = await openTestSession(router.readWrite, OVER_TLS);
  await using reader = await openTestSession(router.readOnly, OVER_TLS);
  for (const session of [writer, reader]) {
    await session.value("set app.tenant = 'b'");
  }
  assertStringIncludes(await runCtl(cluster, "switchover --dry-run"), "1 would be moved and 0 would be terminated");

  const { primary } = await cluster.settled();
  for (const node of [primary, ...await cluster.standbys()]) {
    await node.agent.terminate();
    for (const session of [writer, reader]) {
      assertEquals(await session.value("show app.tenant"), "b");
    }
    node.restart();
    await cluster.settled();
  }

  assertEquals(await writer.value("select pg_is_in_recovery()"), "false");
}

async function learnsNoSecret(cluster: PgCluster): Promise<void> {
  await using router = await startStandaloneRouter(cluster, "doubted");
  const { agent } = cluster.node(1);
  using client = Deno.createHttpClient({ caCerts: [await Deno.readTextFile(authorityFileOf(agent))] });
  const call = async (path: string, body?: unknown): Promise<[number, string]> => {
    const response = await fetch(`https://${agent.api}${path}`, {
      client,
      headers: { authorization: `Bearer ${router.token}` },
      ...body !== undefined && { method: "POST", body: JSON.stringify(body) },
    });
    return [response.status, (await response.text()).trim()];
  };

  // A SCRAM proof that matches no password must not yield the role's verifier.
  const proof = { kind: "scram", authMessage: "", proof: "A".repeat(43) + "=" };
  assertEquals(await call("/v1/routers/ask", { kind: "verifier", member: 1, user: "app", proof }), [
    200,
    '{"answer":""}',
  ]);

  for (const path of ["/v1/config", "/v1/cluster", "/v1/kv/key"]) {
    const [status] = await call(path);
    assertEquals(status, 403);
  }

  await using session = await openTestSession(router.readWrite, OVER_TLS);
  await runCtl(cluster, "token revoke doubted --yes");
  await session.ended();
  await until(async () => await router.isReady() ? null : true, { what: "the router is not ready" });
}

testOnCluster("a standalone router", {
  flags: { "postgresql-on-stop": "stop", "router-read-only-without-leader": "true", "router-wait-timeout": "2s" },
}, [
  ["keeps its sessions while each node is stopped in turn", outlivesEveryNode],
  [
    "cannot read secrets with its token, and stops serving once the token is revoked",
    learnsNoSecret,
  ],
  [
    "and a node's own router reject writers over TLS but serve readers when there is no quorum",
    servesWithoutMajority,
  ],
]);
