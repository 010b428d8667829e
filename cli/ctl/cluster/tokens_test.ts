// `ctl token` manages the tokens of the HTTP API, here against a fake node. `seen` lists the requests that it received.

import { assertEquals, assertMatch, assertNotMatch, assertStringIncludes } from "@std/assert";
import { CLUSTER_RESPONSE } from "../../../server/status/schemas.ts";
import { ctl, fakeRoutes } from "../../../tests/kits/cli/ctl_kit.ts";
import { docBlock } from "../../../tests/kits/docs/mod.ts";
import { sampleOf } from "../../../tests/kits/server/api/sample_kit.ts";
import { wordingOf } from "../../../tests/wording/mod.ts";
import { EXIT } from "../../framework/failure.ts";

/** Compares a text with the snapshot of its exact wording, in tests/wording/snapshots. */
const assertWording = wordingOf(import.meta.url);

const DAY_MS = 86_400_000;
/** It was valid for the first day of 1970. */
const TOKEN_INFO = { name: "ci", permission: "operate", created_at_ms: 0, expires_at_ms: DAY_MS };

const NODE = fakeRoutes({
  "POST /v1/tokens": { ...TOKEN_INFO, token: "pgraft_abc" },
  "GET /v1/cluster": sampleOf(CLUSTER_RESPONSE, {}),
  "DELETE /v1/tokens/ci": { name: "ci", revoked: true },
});

const CREATE = ["token", "create", "ci", "--permission", "operate"];

Deno.test("token create sends the name, the permission and the lifetime", async () => {
  const { seen: [request] } = await ctl([...CREATE, "--expires", "1d"], NODE);

  assertEquals(request?.body, { name: "ci", permission: "operate", expires_in_ms: DAY_MS });
});

Deno.test("token create keeps the description on stderr, so that stdout has only the token", async (t) => {
  const { code, out, err } = await ctl([...CREATE, "--expires", "1d"], NODE);

  assertEquals(code, EXIT.ok);
  assertEquals(out, "pgraft_abc\n");
  assertStringIncludes(err, "Token ci has the operate permission");
  await assertWording(t, err);
});

Deno.test("token create --quiet prints nothing but the token", async () => {
  const { out, err } = await ctl([...CREATE, "--quiet"], NODE);

  assertEquals(out, "pgraft_abc\n");
  assertEquals(err, "");
});

Deno.test("token create requires --permission", async () => {
  const { code, seen } = await ctl(["token", "create", "ci"], NODE);

  assertEquals(code, EXIT.usage);
  assertEquals(seen, []);
});

Deno.test("token create rejects an unknown permission", async () => {
  const { code, seen } = await ctl(["token", "create", "ci", "--permission", "own"], NODE);

  assertEquals(code, EXIT.usage);
  assertEquals(seen, []);
});

Deno.test("token list shows which tokens have expired or never will", async (t) => {
  const permanent = { ...TOKEN_INFO, name: "ops", expires_at_ms: null };
  const node = fakeRoutes({ "GET /v1/tokens": { tokens: [TOKEN_INFO, permanent] } });

  const { code, out } = await ctl(["token", "list"], node);

  assertEquals(code, EXIT.ok);
  assertMatch(out, /^ci .* \(expired\)$/m);
  assertMatch(out, /^ops .* never$/m);
  await assertWording(t, out);
});

Deno.test("token revoke confirms the revocation", async (t) => {
  const { code, out } = await ctl(["token", "revoke", "ci"], NODE);

  assertEquals(code, EXIT.ok);
  assertStringIncludes(out, "Token ci was revoked");
  await assertWording(t, out);
});

Deno.test("token revoke fails for an unknown token", async () => {
  const { code } = await ctl(["token", "revoke", "unknown"], NODE);

  assertEquals(code, EXIT.failure);
});

/** What `token router` needs. That command creates the token with which a separate router connects to the cluster. */
const NODE_FOR_ROUTER = fakeRoutes({
  "GET /v1/cluster": { members: [{ kind: "database", api: "10.0.0.1:8008" }] },
  "GET /v1/ca": { scheme: "http", certificate: null },
  "POST /v1/tokens": { ...TOKEN_INFO, token: "pgraft_abc" },
});

Deno.test("token router prints the token with the cluster's address, on stdout only", async () => {
  const { out, err } = await ctl(["token", "router", "web"], NODE_FOR_ROUTER);

  // The node's "pgraft_abc" gets the prefix of a router's token.
  assertEquals(out, "pgraft_router_abc@http://10.0.0.1:8008\n");
  assertNotMatch(err, /pgraft_router_/);
});

Deno.test("token router suggests the same setup command as the guide", async () => {
  const { err } = await ctl(["token", "router", "web"], NODE_FOR_ROUTER);

  // `docBlock()` returns the code block with that name.
  assertStringIncludes(err, docBlock("docs/operate/connect.md#router-init"));
});
