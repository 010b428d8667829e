import { assertEquals, assertNotMatch, assertStringIncludes } from "@std/assert";
import { CLUSTER_RESPONSE } from "../../../server/status/schemas.ts";
import { ctl, fakeRoutes } from "../../../tests/kits/cli/ctl_kit.ts";
import { docBlock } from "../../../tests/kits/docs/mod.ts";
import { sampleOf } from "../../../tests/kits/server/api/sample_kit.ts";
import { wordingOf } from "../../../tests/wording/mod.ts";

const assertWording = wordingOf(import.meta.url);

const CREATED_TOKEN = {
  name: "ci",
  permission: "operate",
  created_at_ms: 0,
  expires_at_ms: 86_400_000,
  token: "pgraft_abc",
};

Deno.test("token create prints only the token on stdout, and its description on stderr", async (t) => {
  const args = ["token", "create", "ci", "--permission", "operate"];
  const answer = fakeRoutes({ "POST /v1/tokens": CREATED_TOKEN });
  const { code, out, err, seen } = await ctl([...args, "--expires", "1d"], answer);
  assertEquals([code, out], [0, "pgraft_abc\n"]);
  await assertWording(t, err);
  assertEquals(seen[0]?.body, { name: "ci", permission: "operate", expires_in_ms: 86_400_000 });

  const quiet = await ctl([...args, "--quiet"], answer);
  assertEquals([quiet.out, quiet.err], ["pgraft_abc\n", ""]);
});

Deno.test("token create requires a valid --permission", async () => {
  for (const permissionArgs of [[], ["--permission", "own"]]) {
    const { code, seen } = await ctl(["token", "create", "ci", ...permissionArgs], fakeRoutes({}));
    assertEquals([code, seen.length], [2, 0]);
  }
});

Deno.test("token list shows expiry times, and marks expired tokens", async (t) => {
  const { token: _, ...expired } = CREATED_TOKEN;
  const permanent = { ...expired, name: "ops", expires_at_ms: null };
  const { code, out } = await ctl(
    ["token", "list"],
    fakeRoutes({ "GET /v1/tokens": { tokens: [expired, permanent] } }),
  );

  assertEquals(code, 0);
  await assertWording(t, out);
});

Deno.test("token revoke confirms the revocation, and fails for an unknown token", async (t) => {
  const answer = fakeRoutes({
    "GET /v1/cluster": sampleOf(CLUSTER_RESPONSE, {}),
    "DELETE /v1/tokens/ci": { name: "ci", revoked: true },
  });
  const { code, out } = await ctl(["token", "revoke", "ci"], answer);

  assertEquals(code, 0);
  await assertWording(t, out);
  assertEquals((await ctl(["token", "revoke", "x"], answer)).code, 1);
});

Deno.test("token router prints only the token on stdout, and the guide's setup command on stderr", async () => {
  const node = fakeRoutes({
    "GET /v1/cluster": { members: [{ kind: "database", api: "10.0.0.1:8008" }] },
    "GET /v1/ca": { scheme: "http", certificate: null },
    "POST /v1/tokens": CREATED_TOKEN,
  });

  const { out, err } = await ctl(["token", "router", "web"], node);

  assertEquals(out, "pgraft_router_abc@http://10.0.0.1:8008\n");
  assertStringIncludes(err, docBlock("docs/operate/connect.md#router-init"));
  assertNotMatch(err, /pgraft_router_/);
});
