// How ctl shows routers, against a fake node. A router is the proxy that forwards client sessions to PostgreSQL. Each
// node has one, and standalone routers on other hosts connect to the cluster with an API token.
//
// `routerIn(STATE)` is a standalone router whose self-test is in that state. By default it has the token "web", and the
// same version as the node, 0.10.0.

import { assert, assertEquals, assertMatch, assertStringIncludes } from "@std/assert";
import { STATUS_RESPONSE } from "../../server/platform/http/schemas.ts";
import type { RoutersJson } from "../../server/status/router_schemas.ts";
import { CLUSTER_RESPONSE, NODES_RESPONSE } from "../../server/status/schemas.ts";
import type { FakeResponder } from "../../tests/kits/cli/cli_kit.ts";
import { ctl, type CtlTestResult, fakeRoutes } from "../../tests/kits/cli/ctl_kit.ts";
import { sampleOf } from "../../tests/kits/server/api/sample_kit.ts";
import { routerIn, routersWith } from "../../tests/kits/server/router_poll_kit.ts";
import { wordingOf } from "../../tests/wording/mod.ts";
import { EXIT } from "../framework/failure.ts";

/** Compares a text with the snapshot of its exact wording, in tests/wording/snapshots. */
const assertWording = wordingOf(import.meta.url);

const FAILING = routerIn("failing", { address: "10.0.0.5", token: "shop" });
const UNKNOWN = routerIn("unknown", { address: "10.0.0.6", version: null, sessions: null });
const OUT_OF_CONTACT = routerIn("passing", { address: "10.0.0.7", version: "0.9.0", lost_ms: 180_000 });
const OUTDATED = routerIn("passing", { address: "10.0.0.8", version: "0.9.0" });
const HEALTHY = routerIn("passing", { address: "10.0.0.9" });
const ROUTERS = routersWith(FAILING, UNKNOWN, OUT_OF_CONTACT, OUTDATED, HEALTHY);

/** A cluster of one node, with the tokens "web" and "ci". An older node does not report `routers`. */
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

Deno.test("status shows the self-tests of the standalone routers, and of a node's if it does not pass", async (t) => {
  const routerOfNode = { id: 1, self_test: routerIn("intermittent").self_test };

  const { out } = await ctl(["status"], clusterWith({ ...ROUTERS, nodes: [routerOfNode] }));

  assertMatch(out, /node1 .* intermittent/);
  assertMatch(out, /10\.0\.0\.5 .* failing/);
  assertMatch(out, /10\.0\.0\.7 .* no contact for 3 min/);
  assertMatch(out, /10\.0\.0\.9 .* passing/);
  await assertWording(t, out);
});

const MANY_ROUTERS = routersWith(
  routerIn("failing", { token: "shop" }),
  ...Array.from({ length: 40 }, (_, index) => routerIn("passing", { address: `10.0.1.${index}` })),
);

Deno.test("status summarizes many routers", async (t) => {
  const { out } = await ctl(["status"], clusterWith(MANY_ROUTERS));

  // Ten of the 41 routers are listed.
  assertStringIncludes(out, "31 more routers not shown");
  assertStringIncludes(out, "token web: 40 routers");
  await assertWording(t, out);
});

Deno.test("status --wide lists all of many routers", async () => {
  const { out } = await ctl(["status", "--wide"], clusterWith(MANY_ROUTERS));

  const routerRows = out.split("\n").filter((line) => line.startsWith("10.0."));
  assertEquals(routerRows.length, MANY_ROUTERS.standalone.length);
});

Deno.test("token revoke needs a confirmation for a token that routers use", async (t) => {
  const result = await ctl(["token", "revoke", "web"], clusterWith(ROUTERS));

  assertEquals(result.code, EXIT.usage);
  assert(!hasRevoked(result));
  // `FAILING` has another token, and `OUT_OF_CONTACT` does not count.
  assertStringIncludes(result.err, "Token web is in use by 3 routers");
  await assertWording(t, result.err);
});

Deno.test("token revoke --yes revokes a token that routers use", async () => {
  const result = await ctl(["token", "revoke", "web", "--yes"], clusterWith(ROUTERS));

  assertEquals(result.code, EXIT.ok);
  assert(hasRevoked(result));
});

Deno.test("token revoke does not ask about a token that no router uses", async () => {
  const result = await ctl(["token", "revoke", "ci"], clusterWith(ROUTERS));

  assert(hasRevoked(result));
});

Deno.test("token revoke --dry-run only lists the routers, even with --yes", async () => {
  const result = await ctl(["token", "revoke", "web", "--dry-run", "--yes"], clusterWith(ROUTERS));

  assertEquals(result.code, EXIT.ok);
  assert(!hasRevoked(result));
  assertStringIncludes(result.out, OUTDATED.address);
});

Deno.test("token revoke --dry-run does not call a token unused if the node is too old to know", async (t) => {
  const { out } = await ctl(["token", "revoke", "web", "--dry-run"], clusterWith(undefined));

  assertStringIncludes(out, "No router is known to use token web");
  await assertWording(t, out);
});

Deno.test("upgrade --check lists outdated routers without waiting for them", async (t) => {
  const { code, out } = await ctl(["upgrade", "--check"], clusterWith(ROUTERS));

  assertEquals(code, EXIT.ok);
  assertEquals(out.match(/^10\.0\.0\.\d/gm), [UNKNOWN.address, OUTDATED.address]);
  assertStringIncludes(out, "The upgrade can proceed");
  await assertWording(t, out);
});
