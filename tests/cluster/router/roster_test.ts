// Standalone routers poll the nodes. Every node lists them in its status, and must treat their reports as untrusted.

import { assert, assertEquals, assertNotMatch, assertStringIncludes } from "@std/assert";
import type { ResponseFrom } from "../../../server/api/mod.ts";
import type { RouterPoll } from "../../../server/router/schemas.ts";
import type { ClusterJson } from "../../../server/status/schemas.ts";
import { okValue, until } from "../../kits/nodes/mod.ts";
import { startFakeRouters } from "../../kits/postgres/fake_routers.ts";
import { runCtl, tryCtl } from "../../kits/postgres/live_ctl_kit.ts";
import type { PgCluster } from "../../kits/postgres/mod.ts";
import { runSteps } from "../../kits/postgres/scenario_kit.ts";
import { openTestSession, withSessionCluster } from "../../kits/postgres/session_kit.ts";
import { startStandaloneRouter } from "../../kits/postgres/standalone_router.ts";
import { API_ROUTE_TABLE } from "../../kits/server/api/sample_kit.ts";
import { selfTestIn } from "../../kits/server/router_poll_kit.ts";

/** The token, the address and the texts of the hostile router. */
const PRIVATE = /mallory|127\.0\.0\.77|canary/;
const HOSTILE: Partial<RouterPoll> = {
  release: "9.9.9-canary",
  certificateExpiresAtMs: 1,
  selfTest: { ...selfTestIn("failing"), error: "canary \x1b[2J\0<b>" },
};

async function viewsOf(cluster: PgCluster): Promise<ClusterJson[]> {
  const responses = await Promise.all(cluster.nodes.map(({ agent }) => agent.client.request("GET", "/v1/cluster")));
  return responses.map((response) => okValue(response) as ClusterJson);
}

/** Waits until a condition holds for the cluster status of every node. */
async function untilAllNodes(cluster: PgCluster, what: string, holds: (view: ClusterJson) => boolean): Promise<void> {
  await until(async () => (await viewsOf(cluster)).every(holds) || null, { what, timeoutMs: 60_000 });
}

function hasFinding({ findings }: ClusterJson, code: string): boolean {
  return findings.some((finding) => finding.code === code);
}

function listsRouter({ routers }: ClusterJson, token: string): boolean {
  return routers?.standalone.some((router) => router.token === token) ?? false;
}

async function listsRouterUntilItStops(cluster: PgCluster): Promise<void> {
  await using router = await startStandaloneRouter(cluster, "web");
  const session = await openTestSession(router.readWrite);

  await untilAllNodes(cluster, "the session and all tests are shown", ({ routers }) => {
    const passing = [...routers?.nodes ?? [], ...routers?.standalone ?? []].filter(({ self_test }) =>
      self_test.state === "passing"
    );
    return routers?.standalone[0]?.sessions === 1 && passing.length === cluster.nodes.length + 1;
  });

  const { nodes } = JSON.parse(await runCtl(cluster, "version --json"));
  assertEquals((await viewsOf(cluster))[0]?.routers?.standalone[0]?.version, nodes[0].pgraft);

  // Revoking a token that is in use needs a confirmation (exit code 2), which names the router's address.
  const revocation = await tryCtl(cluster, "token revoke web");
  assertEquals([revocation.code, revocation.err.includes("127.0.0.1")], [2, true]);

  await session[Symbol.asyncDispose]();
  router.terminate();

  // A lost router would stay in the list for minutes.
  await untilAllNodes(cluster, "the router is no longer listed", (view) => !listsRouter(view, "web"));
}

async function reportsKilledRouter(cluster: PgCluster): Promise<void> {
  await using router = await startStandaloneRouter(cluster, "killed");
  await untilAllNodes(cluster, "the router is shown", (view) => listsRouter(view, "killed"));

  Deno.kill(router.pid, "SIGKILL");

  await untilAllNodes(cluster, "the loss is shown", (view) => hasFinding(view, "standalone_router_lost"));
  await runCtl(cluster, "health --wait");
}

async function containsHostileRouter(cluster: PgCluster): Promise<void> {
  const { primary } = await cluster.settled();
  const routers = [{ address: "127.0.0.77", poll: { ...HOSTILE, follows: true } }];
  await using _session = await openTestSession(primary.router.readWrite);

  // It polls one node, and answers no query.
  await using _hostile = await startFakeRouters(cluster, "mallory", routers, [primary]);

  await untilAllNodes(
    cluster,
    "the router is reported as failing",
    (view) => hasFinding(view, "standalone_router_failing"),
  );
  const health = await runCtl(cluster, "health --wait");
  assertStringIncludes(health, "127.0.0.77 (token mallory)");
  assertEquals(health.includes("\x1b[2J"), false);

  const dryRun = await primary.agent.client.request("POST", "/v1/router/preflight", {}, { timeoutMs: 30_000 });
  const { movable, missing } = okValue(dryRun) as ResponseFrom<"POST /v1/router/preflight">;
  assertEquals([movable, missing.length], [1, 1]);
  assertStringIncludes(missing[0]?.reason ?? "", "127.0.0.77 (token mallory)");

  await assertPublicRoutesLeakNothing(cluster);
}

/** Requests every route without a token, so that it also covers those that a setting opens. */
async function assertPublicRoutesLeakNothing(cluster: PgCluster): Promise<void> {
  for (const { agent } of cluster.nodes) {
    const bodies = new Map<string, string>();
    for (const { method, path } of API_ROUTE_TABLE) {
      const response = await agent.client.fetchUnauthenticated(path.replaceAll(/:\w+\*?/g, "1"), { method });
      const body = await response.text();
      assertNotMatch(JSON.stringify([...response.headers]) + body, PRIVATE, `${method} ${path}`);
      if (response.ok) bodies.set(path, body);
    }
    assert(["/patroni", "/cluster", "/health", "/readyz"].every((path) => bodies.has(path)));
    assertStringIncludes(bodies.get("/metrics") ?? "", 'code="standalone_router_failing"');
  }
}

Deno.test("standalone routers in the status:", (t) =>
  withSessionCluster({ flags: { "api-open-patroni-status": "true" } }, (cluster) =>
    runSteps(t, cluster, [
      ["every node shows a router and its sessions, until it shuts down", listsRouterUntilItStops],
      ["a killed router is reported, and the cluster stays healthy", reportsKilledRouter],
      [
        "a hostile router is reported, fails no health check, and appears on no unauthenticated route",
        containsHostileRouter,
      ],
    ])));
