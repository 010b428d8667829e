// A standalone router is a proxy outside the cluster, which polls the nodes with a token. Every node lists these
// routers in its status, and must treat their reports as untrusted. A finding is a warning in that status.
//
// The steps share a cluster of three nodes and run in order. Each group of steps starts a router of its own.

import { assert, assertEquals, assertNotMatch, assertStringIncludes } from "@std/assert";
import type { ResponseFrom } from "../../../server/api/mod.ts";
import type { RouterPoll } from "../../../server/router/schemas.ts";
import type { ClusterJson } from "../../../server/status/schemas.ts";
import { okValue } from "../../kits/nodes/mod.ts";
import { startFakeRouters } from "../../kits/postgres/fake_routers.ts";
import { runCtl, tryCtl } from "../../kits/postgres/live_ctl_kit.ts";
import type { PgCluster, PgNode } from "../../kits/postgres/mod.ts";
import { untilTrue } from "../../kits/postgres/router_step_kit.ts";
import { runSteps } from "../../kits/postgres/scenario_kit.ts";
import { openTestSession, withSessionCluster } from "../../kits/postgres/session_kit.ts";
import { startStandaloneRouter } from "../../kits/postgres/standalone_router.ts";
import { API_ROUTE_TABLE } from "../../kits/server/api/sample_kit.ts";
import { selfTestIn } from "../../kits/server/router_poll_kit.ts";

/** The exit code of a command that needs --yes, and has not got it. */
const EXIT_NOT_CONFIRMED = 2;

function statusOf({ agent }: PgNode): Promise<ClusterJson> {
  return agent.client.read<ClusterJson>("/v1/cluster");
}

/** Waits until a condition holds for the cluster status of every node. */
function untilAllNodes(cluster: PgCluster, what: string, holds: (status: ClusterJson) => boolean): Promise<void> {
  return untilTrue(what, async () => (await Promise.all(cluster.nodes.map(statusOf))).every(holds));
}

function hasFinding({ findings }: ClusterJson, code: string): boolean {
  return findings.some((finding) => finding.code === code);
}

function listsRouter({ routers }: ClusterJson, tokenName: string): boolean {
  return routers?.standalone.some((router) => router.token === tokenName) ?? false;
}

/** Counts the routers, on nodes and standalone, that can connect through their own ports. */
function countPassingSelfTests({ routers }: ClusterJson): number {
  const all = [...routers?.nodes ?? [], ...routers?.standalone ?? []];
  return all.filter(({ self_test }) => self_test.state === "passing").length;
}

async function runHealthyRouterSteps(t: Deno.TestContext, cluster: PgCluster): Promise<void> {
  // The router polls from 127.0.0.1, with a token named "web".
  await using router = await startStandaloneRouter(cluster, "web");
  const session = await openTestSession(router.readWrite);

  await runSteps(t, cluster, [
    ["every node shows a router's number of sessions", async () => {
      await untilAllNodes(cluster, "the session is shown", ({ routers }) => routers?.standalone[0]?.sessions === 1);
    }],

    ["every node shows its self-test beside those of the nodes' own routers", async () => {
      // Each node's own router, and the standalone one.
      const routerCount = cluster.nodes.length + 1;

      await untilAllNodes(cluster, "all self-tests pass", (status) => countPassingSelfTests(status) === routerCount);
    }],

    ["the status shows its version of pgraft", async () => {
      const { nodes } = JSON.parse(await runCtl(cluster, "version --json"));

      const { routers } = await statusOf(cluster.node(1));

      assertEquals(routers?.standalone[0]?.version, nodes[0].pgraft);
    }],

    ["revoking its token needs a confirmation that names its address", async () => {
      const { code, err } = await tryCtl(cluster, "token revoke web");

      assertEquals(code, EXIT_NOT_CONFIRMED);
      assertStringIncludes(err, "127.0.0.1");
    }],

    // A router that had merely stopped polling would stay listed for ten minutes, and this would time out after one.
    ["a router that shuts down is removed at once", async () => {
      await session.client.end();
      router.terminate();

      await untilAllNodes(cluster, "the router is no longer listed", (status) => !listsRouter(status, "web"));
    }],
  ]);
}

async function runKilledRouterSteps(t: Deno.TestContext, cluster: PgCluster): Promise<void> {
  await using router = await startStandaloneRouter(cluster, "killed");

  await runSteps(t, cluster, [
    ["a killed router is reported as lost", async () => {
      await untilAllNodes(cluster, "the router is listed", (status) => listsRouter(status, "killed"));

      Deno.kill(router.pid, "SIGKILL");

      await untilAllNodes(cluster, "the loss is reported", (status) => hasFinding(status, "standalone_router_lost"));
    }],

    ["a lost router does not fail ctl health", () => runCtl(cluster, "health --wait")],
  ]);
}

const CLEAR_SCREEN = "\x1b[2J";
/** What the hostile router reports. "canary" marks its texts, so that they can be found in a response. */
const HOSTILE_POLL: Partial<RouterPoll> = {
  release: "9.9.9-canary",
  // In 1970, so it has expired.
  certificateExpiresAtMs: 1,
  selfTest: { ...selfTestIn("failing"), error: `canary ${CLEAR_SCREEN}\0<b>` },
  // It claims to take its routes from the polled node, which therefore includes it in a dry run.
  follows: true,
};
const HOSTILE_ROUTER_NAME = "127.0.0.77 (token mallory)";
/** Its token's name, its address and its texts. */
const HOSTILE_DETAILS = /mallory|127\.0\.0\.77|canary/;

/** Requests every route of the API without a token, with 1 for each path parameter. */
async function requestAllRoutes({ agent }: PgNode): Promise<{ path: string; isOpen: boolean; text: string }[]> {
  const responses = [];
  for (const { method, path } of API_ROUTE_TABLE) {
    const response = await agent.client.fetchUnauthenticated(path.replaceAll(/:\w+\*?/g, "1"), { method });
    const headers = JSON.stringify([...response.headers]);
    responses.push({ path, isOpen: response.ok, text: headers + await response.text() });
  }
  return responses;
}

async function hidesHostileRouterWithoutToken(cluster: PgCluster): Promise<void> {
  for (const node of cluster.nodes) {
    const responses = await requestAllRoutes(node);

    for (const { path, text } of responses) assertNotMatch(text, HOSTILE_DETAILS, path);

    // That proves something only if the status routes have responded, and the node knows of the router.
    const openRoutes = new Map(responses.filter(({ isOpen }) => isOpen).map(({ path, text }) => [path, text]));
    for (const path of ["/patroni", "/cluster", "/health", "/readyz"]) assert(openRoutes.has(path), path);
    assertStringIncludes(openRoutes.get("/metrics") ?? "", 'code="standalone_router_failing"');
  }
}

async function runHostileRouterSteps(t: Deno.TestContext, cluster: PgCluster): Promise<void> {
  const { primary } = await cluster.settled();
  await using _sessionOnNodeRouter = await openTestSession(primary.router.readWrite);
  // It polls only the primary's node, and never responds to that node's questions.
  const hostile = { address: "127.0.0.77", poll: HOSTILE_POLL };
  await using _polling = await startFakeRouters(cluster, "mallory", [hostile], [primary]);

  await runSteps(t, cluster, [
    ["every node reports a hostile router as failing", async () => {
      await untilAllNodes(cluster, "it is reported", (status) => hasFinding(status, "standalone_router_failing"));
    }],

    ["ctl health names a hostile router, but succeeds", async () => {
      const output = await runCtl(cluster, "health --wait");

      assertStringIncludes(output, HOSTILE_ROUTER_NAME);
    }],

    ["ctl health prints none of its escape sequences", async () => {
      const output = await runCtl(cluster, "health --wait");

      assert(!output.includes(CLEAR_SCREEN));
    }],

    ["a dry run lists it as missing, and still counts the other routers' sessions", async () => {
      const response = await primary.agent.client.request("POST", "/v1/router/preflight", {}, { timeoutMs: 30_000 });

      const { movable, missing } = okValue(response) as ResponseFrom<"POST /v1/router/preflight">;
      // The one movable session is `_sessionOnNodeRouter`.
      assertEquals(movable, 1);
      assertEquals(missing.length, 1);
      assertStringIncludes(missing[0]?.reason ?? "", HOSTILE_ROUTER_NAME);
    }],

    ["no route reveals its details without a token", hidesHostileRouterWithoutToken],
  ]);
}

Deno.test("standalone routers in the status:", (t) =>
  // The flag opens the Patroni-compatible status routes to requests without a token.
  withSessionCluster({ flags: { "api-open-patroni-status": "true" } }, async (cluster) => {
    await runHealthyRouterSteps(t, cluster);
    await runKilledRouterSteps(t, cluster);
    await runHostileRouterSteps(t, cluster);
  }));
