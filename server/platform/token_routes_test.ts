import { assertEquals, assertMatch, assertStringIncludes } from "@std/assert";
import { type ApiTestNode, type ApiTestResponse, withNode } from "../../tests/kits/server/api/api_kit.ts";
import { MAX_AUDIT_ENTRIES } from "./http/schemas.ts";

async function create(
  { ask }: ApiTestNode,
  name: string,
  permission: string,
  more: Readonly<Record<string, unknown>> = {},
): Promise<string> {
  const body = { name, permission, ...more };
  const answer = await ask("POST", "/v1/tokens", body);
  assertEquals(answer.status, 201, JSON.stringify(answer.body));
  return String(answer.body.token);
}

async function askWith({ ask }: ApiTestNode, token: string, line: string): Promise<ApiTestResponse> {
  const [method = "", path = ""] = line.split(" ");
  const headers = { authorization: `Bearer ${token}` };
  return await ask(method, path, method === "GET" ? undefined : {}, headers);
}

Deno.test("a token lets its bearer do what its right says, and no more", () =>
  withNode(async (node) => {
    const lines = ["GET /v1/status", "POST /v1/snapshot", "GET /v1/tokens"];
    const cases = [["read", [200, 403, 403]], ["operate", [200, 202, 403]], ["administer", [200, 202, 200]]] as const;
    for (const [permission, want] of cases) {
      const token = await create(node, permission, permission);
      assertMatch(token, /^pgraft_[\w-]{43}$/);
      for (const [at, line] of lines.entries()) {
        const { status, body } = await askWith(node, token, line);
        assertEquals(status, want[at], `${permission}: ${line}`);
        if (status === 403) {
          assertStringIncludes(String(body.detail), `(token ${permission})`);
        }
      }
    }
  }));

Deno.test("tokens that are wrong, expired or revoked get the same answer", () =>
  withNode(async (node) => {
    const expired = await create(node, "short", "read", { expires_in_ms: 1 });
    const revoked = await create(node, "gone", "read");
    const late = await create(node, "late", "read", { expires_in_ms: 1e9 });
    assertEquals((await askWith(node, revoked, "GET /v1/status")).status, 200);
    assertEquals((await askWith(node, late, "GET /v1/status")).status, 200);
    assertEquals((await node.ask("DELETE", "/v1/tokens/gone")).status, 200);
    assertEquals((await node.ask("DELETE", "/v1/tokens/gone")).status, 404);
    const bodies = new Set<string>();
    for (const token of [expired, revoked, "pgraft_wrong"]) {
      const { status, body } = await askWith(node, token, "GET /v1/status");
      assertEquals(status, 401);
      assertStringIncludes(String(body.detail), "pgraft ctl token create");
      bodies.add(JSON.stringify({ ...body, request_id: "" }));
    }
    assertEquals(bodies.size, 1);
  }));

Deno.test("the list has names, rights and expiries, and no secret", () =>
  withNode(async (node) => {
    await create(node, "ci", "operate", { expires_in_ms: 1000 });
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

Deno.test("names of tokens are plain and unique", () =>
  withNode(async ({ ask }) => {
    const cases = [["ci", 201], ["ci", 409], ["token_file", 400], ["", 400]];
    for (const [name, want] of cases) {
      const body = { name, permission: "read" };
      const { status } = await ask("POST", "/v1/tokens", body);
      assertEquals(status, want, String(name));
    }
  }));

Deno.test("a token for keys reaches nothing beyond its prefix", () =>
  withNode(async (node) => {
    const headers = { authorization: `Bearer ${await create(node, "app", "keys", { prefix: "app/" })}` };
    const [own, other] = [{ key: btoa("app/a") }, { key: btoa("bpp/a") }];
    const cases: [line: string, body: object | undefined, status: number][] = [
      ["PUT /v1/kv/app/a", { value: "1" }, 200],
      ["GET /v1/kv/app/a", undefined, 200],
      ["GET /v1/kv?prefix=app/", undefined, 200],
      ["POST /v3/kv/put", own, 200],
      ["DELETE /v1/kv/app/a", undefined, 200],
      ...[
        ...[
          "GET /v1/kv/bpp/a",
          "DELETE /v1/kv/bpp/a",
          "GET /v1/kv",
          "GET /v1/kv?prefix=app",
          "GET /v1/watch",
          "GET /v1/watch?prefix=app",
          "GET /v1/watch?key=bpp/a",
          "GET /v1/status",
          "GET /v1/log",
        ].map((line) => [line]),
        ["PUT /v1/kv/app", { value: "1" }],
        ["PUT /v1/kv/app", { value: "1", if_revision: 0 }],
        ["POST /v3/kv/put", other],
        ...["/v3/kv/compaction", "/v1/log", "/v1/pause"].map((path) => [`POST ${path}`, {}]),
      ].map(([line, body]) => [line, body, 403] as typeof cases[number]),
    ];
    for (const [line, body, status] of cases) {
      const [method = "", path = ""] = line.split(" ");
      assertEquals((await node.ask(method, path, body, headers)).status, status, `${line} ${JSON.stringify(body)}`);
    }
  }));

Deno.test("the audit trail names refused tokens and reads of secrets, and no flood pushes a call out", () =>
  withNode(async (node) => {
    const token = await create(node, "ops", "operate");
    for (const line of ["POST /v1/snapshot", "GET /v1/secret"]) {
      await askWith(node, token, line);
    }
    await node.ask("GET", "/v1/secret");
    for (let count = 0; count <= MAX_AUDIT_ENTRIES; count++) {
      await askWith(node, token, "POST /v1/metrics/reset");
    }
    const trail = JSON.stringify((await node.ask("GET", "/v1/audit?limit=1000")).body);
    for (
      const entry of [
        /"token ops"[^}]*POST \/v1\/snapshot/,
        /"token ops"[^}]*GET \/v1\/secret[^}]*forbidden/,
        /GET \/v1\/secret[^}]*done/,
      ]
    ) assertMatch(trail, entry);
  }));
