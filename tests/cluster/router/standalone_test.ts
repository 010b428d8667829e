// A standalone router is `pgraft router`: a proxy in a process of its own, which gets its routes from the nodes' API
// with a token. Each node also has a router built in.
//
// The steps share a cluster of three nodes and run in order. The last two leave it without a quorum.

import { assertEquals, assertRejects, assertStringIncludes } from "@std/assert";
import { until } from "../../kits/nodes/mod.ts";
import { runCtl } from "../../kits/postgres/live_ctl_kit.ts";
import { authorityFileOf, type PgCluster, withPgCluster } from "../../kits/postgres/mod.ts";
import { untilRouter } from "../../kits/postgres/router_kit.ts";
import { bothStandbys, serverPortOf, untilTrue } from "../../kits/postgres/router_step_kit.ts";
import { LONG_TIMEOUT_FLAGS, runSteps } from "../../kits/postgres/scenario_kit.ts";
import { openTestSession, OVER_TLS } from "../../kits/postgres/session_kit.ts";
import { startStandaloneRouter } from "../../kits/postgres/standalone_router.ts";
import { ALLOW_PASSTHROUGH, WITH_PASSTHROUGH } from "./tls.ts";

const CANNOT_CONNECT_NOW = "57P03";
/** A well-formed SCRAM proof that matches no password: 32 zero bytes in base64. */
const WRONG_PROOF = { kind: "scram", authMessage: "", proof: "A".repeat(43) + "=" };

async function runSessionSteps(t: Deno.TestContext, cluster: PgCluster): Promise<void> {
  await using router = await startStandaloneRouter(cluster, "beside");
  await using writer = await openTestSession(router.readWrite, OVER_TLS);
  await using reader = await openTestSession(router.readOnly, OVER_TLS);
  // A session that still has this setting has been kept, and has not reconnected.
  await writer.value("set app.tenant = 'b'");
  await reader.value("set app.tenant = 'b'");

  await runSteps(t, cluster, [
    ["a switchover's dry run counts a standalone router's session on the primary", async () => {
      const dryRun = await runCtl(cluster, "switchover --dry-run");

      // That is the writer. The reader is on a standby.
      assertStringIncludes(dryRun, "1 would be moved and 0 would be terminated");
    }],

    ["a standalone router keeps its sessions while each node is stopped in turn", async () => {
      const { primary } = await cluster.settled();

      for (const node of [primary, ...await cluster.standbys()]) {
        await node.agent.terminate();
        assertEquals(await writer.value("show app.tenant"), "b");
        assertEquals(await reader.value("show app.tenant"), "b");
        node.restart();
        await cluster.settled();
      }

      assertEquals(await writer.value("select pg_is_in_recovery()"), "false");
    }],
  ]);
}

/** Sends a request to the API of node 1 with a token. It is a POST if it has a body. */
async function requestWithToken(
  cluster: PgCluster,
  { token, path, body }: { token: string; path: string; body?: unknown },
): Promise<{ status: number; text: string }> {
  const { agent } = cluster.node(1);
  using client = Deno.createHttpClient({ caCerts: [await Deno.readTextFile(authorityFileOf(agent))] });
  const headers = { authorization: `Bearer ${token}` };
  const request = body === undefined ? { method: "GET" } : { method: "POST", body: JSON.stringify(body) };
  const response = await fetch(`https://${agent.api}${path}`, { client, headers, ...request });
  return { status: response.status, text: (await response.text()).trim() };
}

async function runTokenSteps(t: Deno.TestContext, cluster: PgCluster): Promise<void> {
  await using router = await startStandaloneRouter(cluster, "untrusted");
  const { token } = router;

  await runSteps(t, cluster, [
    ["a router's token does not yield a role's password verifier without the password", async () => {
      const body = { kind: "verifier", member: 1, user: "app", proof: WRONG_PROOF };

      const response = await requestWithToken(cluster, { token, path: "/v1/routers/ask", body });

      // The right proof would be answered with the verifier that node 1 (`member`) has for the role.
      assertEquals(response, { status: 200, text: '{"answer":""}' });
    }],

    ["a router's token cannot read the configuration, the status or the key-value store", async () => {
      for (const path of ["/v1/config", "/v1/cluster", "/v1/kv/key"]) {
        const { status } = await requestWithToken(cluster, { token, path });

        assertEquals(status, 403, path);
      }
    }],

    ["a standalone router stops serving once its token is revoked", async () => {
      await using session = await openTestSession(router.readWrite, OVER_TLS);

      await runCtl(cluster, "token revoke untrusted --yes");

      await session.ended();
      await untilTrue("the router is not ready", async () => !await router.isReady());
    }],
  ]);
}

/** Asserts that the router itself, not PostgreSQL, tells a client that it cannot connect now. */
async function assertTurnedAway(port: number, options: Record<string, unknown>): Promise<void> {
  const error = await assertRejects(() => openTestSession(port, options), Error, "pgraft: ");
  assertEquals(Reflect.get(error, "code"), CANNOT_CONNECT_NOW);
}

/** These steps use the router that is built into the last surviving node, a standby. */
async function runStepsWithoutQuorum(t: Deno.TestContext, cluster: PgCluster): Promise<void> {
  const { primary } = await cluster.settled();
  const [survivor, otherStandby] = await bothStandbys(cluster);
  const { readWrite, readOnly } = survivor.router;
  // With passthrough, the router forwards a client's TLS to PostgreSQL instead of terminating it.
  await runCtl(cluster, `config set ${ALLOW_PASSTHROUGH}`);
  await otherStandby.kill();
  await primary.kill();
  await untilRouter(survivor, "the router has lost the quorum", ({ has_quorum }) => !has_quorum);

  await runSteps(t, cluster, [
    ["without a quorum, a node's router rejects TLS writers with its own error, even for passthrough", async () => {
      await Promise.all([assertTurnedAway(readWrite, OVER_TLS), assertTurnedAway(readWrite, WITH_PASSTHROUGH)]);
    }],

    ["without a quorum, a node's router sends readers to the node's own standby", async () => {
      await using reader = await until(() => openTestSession(readOnly, OVER_TLS), { what: "a reader is accepted" });

      assertEquals(await serverPortOf(reader), survivor.port);
    }],
  ]);
}

const FLAGS = {
  ...LONG_TIMEOUT_FLAGS,
  // Stopping pgraft also stops its PostgreSQL.
  "postgresql-on-stop": "stop",
  // Without a Raft leader, readers go to the node's own standby.
  "router-read-only-without-leader": "true",
  // How long a writer waits for a primary before it is rejected.
  "router-wait-timeout": "2s",
};

Deno.test("routers and stopped nodes:", (t) =>
  withPgCluster({ flags: FLAGS }, async (cluster) => {
    await runSessionSteps(t, cluster);
    await runTokenSteps(t, cluster);
    await runStepsWithoutQuorum(t, cluster);
  }));
