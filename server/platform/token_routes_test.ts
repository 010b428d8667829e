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

/** Sends a request such as "GET /v1/status" with a token. */
async function requestWith({ ask }: ApiTestNode, token: string, route: string): Promise<ApiTestResponse> {
  const [method = "", path = ""] = route.split(" ");
  const headers = { authorization: `Bearer ${token}` };
  return await ask(method, path, method === "GET" ? undefined : {}, headers);
}

Deno.test("a token grants exactly its permission", () =>
  withNode(async (node) => {
    const routes = ["GET /v1/status", "POST /v1/snapshot", "GET /v1/tokens"];
    // The status that each permission gets for the three routes.
    const cases = [["read", [200, 403, 403]], ["operate", [200, 202, 403]], ["administer", [200, 202, 200]]] as const;

    for (const [permission, expected] of cases) {
      const token = await createToken(node, permission, permission);
      assertMatch(token, /^pgraft_[\w-]{43}$/);
      for (const [index, route] of routes.entries()) {
        const { status, body } = await requestWith(node, token, route);
        assertEquals(status, expected[index], `${permission}: ${route}`);
        if (status === 403) {
          assertStringIncludes(String(body.detail), `(token ${permission})`);
        }
      }
    }
  }));

Deno.test("wrong, expired and revoked tokens get the same response", () =>
  withNode(async (node) => {
    const expired = await createToken(node, "short", "read", { expires_in_ms: 1 });
    const revoked = await createToken(node, "gone", "read");
    const longLived = await createToken(node, "late", "read", { expires_in_ms: 1e9 });
    assertEquals((await requestWith(node, revoked, "GET /v1/status")).status, 200);
    assertEquals((await requestWith(node, longLived, "GET /v1/status")).status, 200);
    assertEquals((await node.ask("DELETE", "/v1/tokens/gone")).status, 200);
    assertEquals((await node.ask("DELETE", "/v1/tokens/gone")).status, 404);

    const bodies = new Set<string>();
    for (const token of [expired, revoked, "pgraft_wrong"]) {
      const { status, body } = await requestWith(node, token, "GET /v1/status");
      assertEquals(status, 401);
      assertStringIncludes(String(body.detail), "pgraft ctl token create");
      bodies.add(JSON.stringify({ ...body, request_id: "" }));
    }
    assertEquals(bodies.size, 1);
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

Deno.test("a token's name must be valid, unique and not reserved", () =>
  withNode(async ({ ask }) => {
    const cases = [["ci", 201], ["ci", 409], ["token_file", 400], ["", 400]];
    for (const [name, expected] of cases) {
      const body = { name, permission: "read" };
      const { status } = await ask("POST", "/v1/tokens", body);
      assertEquals(status, expected, String(name));
    }
  }));

Deno.test("a token with the keys permission can access only keys under its prefix", () =>
  withNode(async (node) => {
    const headers = { authorization: `Bearer ${await createToken(node, "app", "keys", { prefix: "app/" })}` };
    const [own, other] = [{ key: btoa("app/a") }, { key: btoa("bpp/a") }];
    const allowed: [route: string, body?: object][] = [
      ["PUT /v1/kv/app/a", { value: "1" }],
      ["GET /v1/kv/app/a"],
      ["GET /v1/kv?prefix=app/"],
      ["POST /v3/kv/put", own],
      ["DELETE /v1/kv/app/a"],
    ];
    const forbidden: typeof allowed = [
      ["GET /v1/kv/bpp/a"],
      ["DELETE /v1/kv/bpp/a"],
      ["GET /v1/kv"],
      ["GET /v1/kv?prefix=app"],
      ["GET /v1/watch"],
      ["GET /v1/watch?prefix=app"],
      ["GET /v1/watch?key=bpp/a"],
      ["GET /v1/status"],
      ["GET /v1/log"],
      ["PUT /v1/kv/app", { value: "1" }],
      ["PUT /v1/kv/app", { value: "1", if_revision: 0 }],
      ["POST /v3/kv/put", other],
      ["POST /v3/kv/compaction", {}],
      ["POST /v1/log", {}],
      ["POST /v1/pause", {}],
    ];

    for (const [requests, status] of [[allowed, 200], [forbidden, 403]] as const) {
      for (const [route, body] of requests) {
        const [method = "", path = ""] = route.split(" ");
        const response = await node.ask(method, path, body, headers);
        assertEquals(response.status, status, `${route} ${JSON.stringify(body)}`);
      }
    }
  }));

Deno.test("the audit trail keeps denied calls and reads of the secret during a flood of other calls", () =>
  withNode(async (node) => {
    const token = await createToken(node, "ops", "operate");
    for (const route of ["POST /v1/snapshot", "GET /v1/secret"]) {
      await requestWith(node, token, route);
    }
    await node.ask("GET", "/v1/secret");

    for (let count = 0; count <= MAX_AUDIT_ENTRIES; count++) {
      await requestWith(node, token, "POST /v1/metrics/reset");
    }

    const trail = JSON.stringify((await node.ask("GET", "/v1/audit?limit=1000")).body);
    assertMatch(trail, /"token ops"[^}]*POST \/v1\/snapshot/);
    assertMatch(trail, /"token ops"[^}]*GET \/v1\/secret[^}]*forbidden/);
    assertMatch(trail, /GET \/v1\/secret[^}]*done/);
  }));
