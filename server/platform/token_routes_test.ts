// Tests API tokens. The permissions read, operate and administer each include the one before, and keys gives access
// only to the key-value store. `withNode()` runs a cluster of one node, and `ask()` calls its API as an administrator.
// The steps of a test share its node, but do not depend on each other.
import { assertEquals, assertMatch, assertStringIncludes } from "@std/assert";
import { type ApiTestNode, type ApiTestResponse, withNode } from "../../tests/kits/server/api/api_kit.ts";
import { MAX_AUDIT_ENTRIES } from "./http/schemas.ts";

/** Creates a token, and returns its secret. */
async function createToken(
  { ask }: ApiTestNode,
  name: string,
  permission: string,
  options: Readonly<Record<string, unknown>> = {},
): Promise<string> {
  const body = { name, permission, ...options };
  const response = await ask("POST", "/v1/tokens", body);
  assertEquals(response.status, 201, JSON.stringify(response.body));
  return String(response.body.token);
}

/** Sends a request such as "GET /v1/status" with a token. A POST has an empty object as its default body. */
function requestWith({ ask }: ApiTestNode, token: string, route: string, body?: object): Promise<ApiTestResponse> {
  const [method = "", path = ""] = route.split(" ");
  return ask(method, path, body ?? (method === "POST" ? {} : undefined), { authorization: `Bearer ${token}` });
}

const PERMISSIONS = [
  { permission: "read", statuses: { "GET /v1/status": 200, "POST /v1/snapshot": 403, "GET /v1/tokens": 403 } },
  { permission: "operate", statuses: { "GET /v1/status": 200, "POST /v1/snapshot": 202, "GET /v1/tokens": 403 } },
  { permission: "administer", statuses: { "GET /v1/status": 200, "POST /v1/snapshot": 202, "GET /v1/tokens": 200 } },
];

Deno.test("a new token", (t) =>
  withNode(async (node) => {
    for (const { permission, statuses } of PERMISSIONS) {
      const name = `my-${permission}-token`;
      const token = await createToken(node, name, permission);

      await t.step(`with the permission ${permission} is pgraft_ followed by 32 bytes in base64url`, () => {
        // At 6 bits each, 256 bits take 43 characters.
        assertMatch(token, /^pgraft_[\w-]{43}$/);
      });

      await t.step(`with the permission ${permission} grants exactly that, and is named in each 403`, async () => {
        for (const [route, expected] of Object.entries(statuses)) {
          const { status, body } = await requestWith(node, token, route);

          assertEquals(status, expected, route);
          if (expected === 403) assertStringIncludes(String(body.detail), `(token ${name})`, route);
        }
      });
    }
  }));

Deno.test("a token's lifetime", (t) =>
  withNode(async (node) => {
    await t.step("a token works before it expires", async () => {
      const token = await createToken(node, "lasting", "read", { expires_in_ms: 1e9 });

      const { status } = await requestWith(node, token, "GET /v1/status");

      assertEquals(status, 200);
    });

    await t.step("a token can be revoked only once", async () => {
      await createToken(node, "ci", "read");

      const first = await node.ask("DELETE", "/v1/tokens/ci");
      const second = await node.ask("DELETE", "/v1/tokens/ci");

      assertEquals(first.status, 200);
      assertEquals(second.status, 404);
    });

    await t.step("expired and revoked tokens get the same response as a wrong one", async () => {
      // Its millisecond passes during the requests that follow.
      const expired = await createToken(node, "expired", "read", { expires_in_ms: 1 });
      const revoked = await createToken(node, "revoked", "read");
      assertEquals((await requestWith(node, revoked, "GET /v1/status")).status, 200);
      await node.ask("DELETE", "/v1/tokens/revoked");

      const wrong = await requestWith(node, "pgraft_wrong", "GET /v1/status");

      assertEquals(wrong.status, 401);
      assertStringIncludes(String(wrong.body.detail), "pgraft ctl token create");
      for (const token of [revoked, expired]) {
        const { status, body } = await requestWith(node, token, "GET /v1/status");
        assertEquals(status, 401);
        assertEquals({ ...body, request_id: "" }, { ...wrong.body, request_id: "" });
      }
    });
  }));

Deno.test("GET /v1/tokens lists names, permissions and expiry times, but no secret", () =>
  withNode(async (node) => {
    await createToken(node, "ci", "operate", { expires_in_ms: 1000 });
    const { body } = await node.ask("GET", "/v1/tokens");
    const [token] = body.tokens as [{ readonly created_at_ms: number }];

    assertEquals<unknown>(token, {
      name: "ci",
      permission: "operate",
      prefix: "",
      created_at_ms: token.created_at_ms,
      expires_at_ms: token.created_at_ms + 1000,
    });
  }));

Deno.test("POST /v1/tokens", (t) =>
  withNode(async (node) => {
    await t.step("rejects a name that is taken", async () => {
      await createToken(node, "ci", "read");

      const { status } = await node.ask("POST", "/v1/tokens", { name: "ci", permission: "read" });

      assertEquals(status, 409);
    });

    await t.step("rejects a name that is reserved or empty", async () => {
      // This name stands for a token that a node reads from a file.
      const reserved = await node.ask("POST", "/v1/tokens", { name: "token_file", permission: "read" });
      const empty = await node.ask("POST", "/v1/tokens", { name: "", permission: "read" });

      assertEquals(reserved.status, 400);
      assertEquals(empty.status, 400);
    });
  }));

Deno.test("a token for the keys under app/", (t) =>
  withNode(async (node) => {
    const token = await createToken(node, "app", "keys", { prefix: "app/" });
    const assertStatus = async (expected: number, route: string, body?: object): Promise<void> => {
      const { status } = await requestWith(node, token, route, body);
      assertEquals(status, expected, route);
    };

    await t.step("can access those keys", async () => {
      await assertStatus(200, "PUT /v1/kv/app/a", { value: "1" });
      await assertStatus(200, "GET /v1/kv/app/a");
      await assertStatus(200, "GET /v1/kv?prefix=app/");
      // etcd's API, which takes keys in base64.
      await assertStatus(200, "POST /v3/kv/put", { key: btoa("app/a") });
      await assertStatus(200, "DELETE /v1/kv/app/a");
    });

    await t.step("cannot access another key", async () => {
      await assertStatus(403, "GET /v1/kv/bpp/a");
      await assertStatus(403, "DELETE /v1/kv/bpp/a");
      await assertStatus(403, "GET /v1/watch?key=bpp/a");
      await assertStatus(403, "PUT /v1/kv/app", { value: "1" });
      await assertStatus(403, "PUT /v1/kv/app", { value: "1", if_revision: 0 });
      await assertStatus(403, "POST /v3/kv/put", { key: btoa("bpp/a") });
    });

    await t.step("cannot access a wider range", async () => {
      await assertStatus(403, "GET /v1/kv");
      await assertStatus(403, "GET /v1/kv?prefix=app");
      await assertStatus(403, "GET /v1/watch");
      await assertStatus(403, "GET /v1/watch?prefix=app");
      await assertStatus(403, "POST /v3/kv/compaction");
    });

    await t.step("cannot use the rest of the API", async () => {
      await assertStatus(403, "GET /v1/status");
      await assertStatus(403, "GET /v1/log");
      await assertStatus(403, "POST /v1/log");
      await assertStatus(403, "POST /v1/pause");
    });
  }));

Deno.test("a flood of one call does not push other calls out of the audit trail", () =>
  withNode(async (node) => {
    const token = await createToken(node, "ops", "operate");
    await requestWith(node, token, "POST /v1/snapshot");
    // Only the administrator may read the cluster's secret.
    await requestWith(node, token, "GET /v1/secret");
    await node.ask("GET", "/v1/secret");

    for (let count = 0; count <= MAX_AUDIT_ENTRIES; count++) {
      await requestWith(node, token, "POST /v1/metrics/reset");
    }

    // `[^}]*` keeps each match within one entry.
    const trail = JSON.stringify((await node.ask("GET", "/v1/audit?limit=1000")).body);
    assertMatch(trail, /"token ops"[^}]*POST \/v1\/snapshot/);
    assertMatch(trail, /"token ops"[^}]*GET \/v1\/secret[^}]*forbidden/);
    assertMatch(trail, /GET \/v1\/secret[^}]*done/);
  }));
