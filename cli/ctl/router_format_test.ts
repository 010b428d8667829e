import { assertEquals, assertStringIncludes } from "@std/assert";
import { STATUS_RESPONSE } from "../../server/platform/http/schemas.ts";
import type { RoutersJson } from "../../server/status/router_schemas.ts";
import { CLUSTER_RESPONSE, NODES_RESPONSE } from "../../server/status/schemas.ts";
import type { FakeResponder } from "../../tests/kits/cli/cli_kit.ts";
import { ctl, type CtlTestResult, fakeRoutes } from "../../tests/kits/cli/ctl_kit.ts";
import { sampleOf } from "../../tests/kits/server/api/sample_kit.ts";
import { routerIn, routersWith } from "../../tests/kits/server/router_poll_kit.ts";
import { wordingOf } from "../../tests/wording/mod.ts";

const assertWording = wordingOf(import.meta.url);

const ROUTERS = routersWith(
  routerIn("failing", { token: "shop", address: "10.0.0.5" }),
  routerIn("unknown", { address: "10.0.0.6", version: null, sessions: null }),
  routerIn("passing", { address: "10.0.0.7", version: "0.9.0", lost_ms: 180_000 }),
  routerIn("passing", { address: "10.0.0.8", version: "0.9.0" }),
  routerIn("passing"),
);

function clusterWith(routers: RoutersJson | undefined): FakeResponder {
  const members = [{ id: 1, name: "node1", kind: "database", role: "primary", state: "running" }];
  return fakeRoutes({
    "GET /v1/cluster": sampleOf(CLUSTER_RESPONSE, { name: "c1", has_quorum: true, members, routers }),
    "GET /v1/status": sampleOf(STATUS_RESPONSE, {}),
    "GET /v1/nodes": sampleOf(NODES_RESPONSE, { nodes: [{ id: 1, version: "0.10.0" }] }),
    "GET /v1/restart": { allowed: true },
    "GET /v1/tokens": { tokens: [{ name: "web", permission: "route", prefix: "", created_at_ms: 0 }] },
    "DELETE /v1/tokens/web": { name: "web", revoked: true },
    "DELETE /v1/tokens/ci": { name: "ci", revoked: true },
  });
}

function hasRevoked({ seen }: CtlTestResult): boolean {
  return seen.some(({ method }) => method === "DELETE");
}

Deno.test("status lists the standalone routers, and a node's router whose test does not pass", async (t) => {
  const nodes = [{ id: 1, self_test: routerIn("intermittent").self_test }];

  const { out } = await ctl(["status"], clusterWith({ ...ROUTERS, nodes }));

  await assertWording(t, out);
});

Deno.test("status summarizes many routers, and lists all of them with --wide", async (t) => {
  const many = Array.from({ length: 40 }, (_, index) => routerIn("passing", { address: `10.0.1.${index}` }));
  const cluster = clusterWith(routersWith(routerIn("failing", { token: "shop" }), ...many));

  const short = await ctl(["status"], cluster);
  const wide = await ctl(["status", "--wide"], cluster);

  await assertWording(t, short.out);
  assertEquals(wide.out.match(/^10\.0\./gm)?.length, 41);
});

Deno.test("token revoke names the routers that use the token, and needs a confirmation", async (t) => {
  const refused = await ctl(["token", "revoke", "web"], clusterWith(ROUTERS));
  const confirmed = await ctl(["token", "revoke", "web", "--yes"], clusterWith(ROUTERS));

  assertEquals([refused.code, hasRevoked(refused), confirmed.code, hasRevoked(confirmed)], [2, false, 0, true]);
  await assertWording(t, refused.err);
});

Deno.test("token revoke does not ask about a token that no router uses", async () => {
  assertEquals(hasRevoked(await ctl(["token", "revoke", "ci"], clusterWith(ROUTERS))), true);
});

Deno.test("a dry run of token revoke lists the routers and revokes nothing", async () => {
  const result = await ctl(["token", "revoke", "web", "--dry-run", "--yes"], clusterWith(ROUTERS));

  assertEquals([result.code, hasRevoked(result)], [0, false]);
  assertStringIncludes(result.out, "10.0.0.8");
});

Deno.test("a dry run of token revoke does not call a token unused if the node is too old to know", async (t) => {
  const { out } = await ctl(["token", "revoke", "web", "--dry-run"], clusterWith(undefined));

  await assertWording(t, out);
});

Deno.test("upgrade --check lists the routers that are older than a node, and does not wait for them", async (t) => {
  const { code, out } = await ctl(["upgrade", "--check"], clusterWith(ROUTERS));

  assertEquals(code, 0);
  await assertWording(t, out);
});
