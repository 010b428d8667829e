// Tests the API against its OpenAPI document, by sending a sample request for every route to a single node without
// PostgreSQL. A new route needs a sample here.
import { assert, assertEquals, assertMatch } from "@std/assert";
import * as v from "valibot";
import { type ApiTestNode, type ApiTestResponse, withNode } from "../../../tests/kits/server/api/api_kit.ts";
import { schemaViolations } from "../../../tests/kits/server/api/schema_kit.ts";
import { idleNode } from "../../../tests/kits/server/node_kit.ts";
import { API } from "../../api/mod.ts";
import type { JsonSchema } from "./contract.ts";
import { jsonSchemaOf } from "./openapi.ts";
import { isMutatingRoute } from "./route.ts";

/** A request for each route that imitates Patroni or ramd. */
const FOREIGN_ROUTE_SAMPLES = [
  ["GET /liveness", { status: 200 }],
  ["GET /prometheus", { status: 200 }],
  ["GET /patroni", { status: 200 }],
  ["GET /cluster", { status: 200 }],
  ["GET /history", { status: 200 }],
  ["GET /api/v1/health", { status: 200 }],
  ["GET /api/v1/cluster/status", { status: 200 }],
  ["GET /api/v1/cluster/health", { status: 200 }],
  ["GET /api/v1/nodes", { status: 200 }],
  ["GET /api/v1/nodes/:id", { path: "/api/v1/nodes/1", status: 200 }],
  ["GET /api/v1/maintenance/:id", { path: "/api/v1/maintenance/1", status: 200 }],
  ["GET /api/v1/replication/sync", { status: 200 }],
  ["GET /api/v1/security/status", { status: 200 }],
  ["GET /api/v1/security/audit", { status: 200 }],
  ["GET /readiness", { status: 503 }],
  ["GET /standby-leader", { status: 503 }],
  ["GET /config", { status: 409 }],
  ["POST /api/v1/promote/:id", { path: "/api/v1/promote/1", body: {}, status: 409 }],
  ["POST /api/v1/demote/:id", { path: "/api/v1/demote/1", body: {}, status: 409 }],
  ["POST /api/v1/failover", { body: {}, status: 409 }],
  ["POST /api/v1/maintenance/:id", { path: "/api/v1/maintenance/1", body: { enabled: true }, status: 404 }],
  ["POST /api/v1/replication/sync", { body: { mode: "on" }, status: 200 }],
  ["POST /api/v1/config/reload", { body: {}, status: 409 }],
  ["POST /api/v1/cluster/add-node", { body: { node_id: 1, address: "127.0.0.1", port: 8 }, status: 409 }],
  ["POST /api/v1/cluster/remove-node", { body: { node_id: 9 }, status: 404 }],
  ["POST /api/v1/bootstrap/primary", { body: {}, status: 409 }],
] as const;

const { routes: ROUTES } = await idleNode();

interface Sample {
  /** @default {the route's path} */
  readonly path?: string;
  readonly body?: unknown;
  /** The expected status. */
  readonly status: number;
  /** Whether the response is an endless stream, of which only the first line is read. */
  readonly endless?: boolean;
}

/** `sendSample()` starts this node, and substitutes its real address. */
const LEARNER = { id: 2, raft_address: "127.0.0.1:8", role: "learner" };

/** A request for every route. The order matters, because later requests depend on earlier ones. */
const SAMPLES: readonly (readonly [route: string, sample: Sample])[] = [
  ["GET /livez", { status: 200 }],
  ["GET /readyz", { status: 200 }],
  ["GET /health", { status: 200 }],
  ["GET /metrics", { status: 200 }],
  ["GET /primary", { status: 503 }],
  ["GET /master", { status: 503 }],
  ["GET /leader", { status: 503 }],
  ["GET /read-write", { status: 503 }],
  ["GET /replica", { status: 503 }],
  ["GET /read-only", { status: 503 }],
  ["GET /sync", { status: 503 }],
  ["GET /synchronous", { status: 503 }],
  ["GET /read-only-sync", { status: 503 }],
  ["GET /read-only-synchronous", { status: 503 }],
  ["GET /quorum", { status: 503 }],
  ["GET /read-only-quorum", { status: 503 }],
  ["GET /async", { status: 503 }],
  ["GET /asynchronous", { status: 503 }],
  ["GET /", { status: 503 }],
  ...FOREIGN_ROUTE_SAMPLES,
  ["GET /openapi.json", { status: 200 }],
  ["GET /v1/status", { status: 200 }],
  ["GET /v1/cluster", { status: 200 }],
  ["GET /v1/overview", { status: 200 }],
  ["GET /v1/charts", { status: 200 }],
  ["GET /v1/audit", { status: 200 }],
  ["GET /ui", { status: 200 }],
  ["GET /ui/:file", { path: "/ui/icon.svg", status: 200 }],
  ["GET /v1/nodes", { status: 200 }],
  ["GET /v1/nodes/:id", { path: "/v1/nodes/1", status: 200 }],
  ["GET /v1/restart", { status: 409 }],
  ["POST /v1/log", { body: { data: "a" }, status: 201 }],
  ["GET /v1/log", { path: "/v1/log?from=1&limit=5&stale=true", status: 200 }],
  ["GET /v1/log/wait", { path: "/v1/log/wait?index=1", status: 200 }],
  ["GET /v1/log/:index", { path: "/v1/log/1", status: 200 }],
  ["PUT /v1/kv/:key*", { path: "/v1/kv/a", body: { value: "1" }, status: 200 }],
  ["GET /v1/kv/:key*", { path: "/v1/kv/a", status: 200 }],
  ["GET /v1/kv", { path: "/v1/kv?prefix=a&limit=1", status: 200 }],
  ["DELETE /v1/kv/:key*", { path: "/v1/kv/a?if_revision=1", status: 200 }],
  ["POST /v3/kv/put", { body: { key: "YQ==", value: "MQ==" }, status: 200 }],
  ["GET /v1/watch", { path: "/v1/watch?from=1", status: 200, endless: true }],
  ["GET /v1/events", { path: "/v1/events?last=5", status: 200, endless: true }],
  ["GET /v1/log-level", { status: 200 }],
  ["PUT /v1/log-level", { body: { level: null }, status: 200 }],
  ["POST /v1/metrics/reset", { body: {}, status: 200 }],
  ["POST /v3/kv/compaction", { body: { revision: "1" }, status: 200 }],
  ["POST /v3/cluster/member/list", { body: {}, status: 200 }],
  ["POST /v3/maintenance/status", { body: {}, status: 200 }],
  ["GET /v1/explain", { status: 200 }],
  ["GET /v1/failover/history", { status: 200 }],
  ["POST /v1/pause", { body: {}, status: 200 }],
  ["POST /v1/resume", { body: {}, status: 200 }],
  ["PUT /v1/synchronous-mode", { body: { mode: "quorum" }, status: 200 }],
  ["POST /v1/switchover", { body: {}, status: 409 }],
  ["POST /v1/failover", { body: {}, status: 409 }],
  ["POST /v1/dry-run", { body: { kind: "restart" }, status: 200 }],
  ["POST /v1/schedule", { body: { kind: "restart", at_ms: Date.now() + 86_400_000 }, status: 201 }],
  ["GET /v1/upgrade", { status: 200 }],
  ["POST /v1/upgrade/level", { body: {}, status: 200 }],
  ["POST /v1/upgrade", { body: { to: "18" }, status: 409 }],
  ...["cancel", "finish", "rollback"].map((step) => [`POST /v1/upgrade/${step}`, { body: {}, status: 409 }] as const),
  ["GET /v1/webhook", { status: 200 }],
  ["PUT /v1/webhook", { body: { url: "http://127.0.0.1:1/" }, status: 409 }],
  ["POST /v1/webhook/test", { status: 409 }],
  ["DELETE /v1/webhook", { status: 200 }],
  ["GET /v1/backup-settings", { status: 200 }],
  ["PATCH /v1/backup-settings", { body: { settings: { keep_for: "30d" } }, status: 409 }],
  ["GET /v1/backups", { status: 200 }],
  ["DELETE /v1/backups/:backup", { path: "/v1/backups/a", status: 409 }],
  ["PUT /v1/backups/:backup/keep", { path: "/v1/backups/a/keep", body: { keep: true }, status: 409 }],
  ["POST /v1/backup-job", { body: { kind: "full" }, status: 409 }],
  ["DELETE /v1/backup-job", { status: 409 }],
  ["POST /v1/backup-key", { status: 409 }],
  ["PUT /v1/backup-key/copy", { body: { key_ids: [] }, status: 409 }],
  ["GET /v1/users", { status: 409 }],
  ["POST /v1/users", { body: { name: "a", verifier: "clear" }, status: 400 }],
  ["POST /v1/users/password", { body: { name: "a", verifier: "" }, status: 400 }],
  ["GET /v1/databases", { status: 409 }],
  ["POST /v1/databases", { body: { name: "a" }, status: 409 }],
  ["GET /v1/extensions", { status: 409 }],
  ["POST /v1/extensions", { body: { name: "a" }, status: 409 }],
  ["POST /v1/drop", { body: { kind: "user", name: "a" }, status: 409 }],
  ["GET /v1/ca", { status: 200 }],
  ["GET /v1/routers", { status: 200 }],
  ["GET /v1/local-login", { status: 200 }],
  ["GET /v1/schedule", { status: 200 }],
  ["DELETE /v1/schedule/:id", { path: "/v1/schedule/1", status: 404 }],
  ["GET /v1/config", { status: 409 }],
  ["GET /v1/config/history", { status: 200 }],
  ["POST /v1/config", { body: { parameters: {} }, status: 409 }],
  ["POST /v1/config/adopt", { body: {}, status: 409 }],
  ["POST /v1/config/rollback", { body: { version: 9 }, status: 404 }],
  ["PUT /v1/nodes/:id/tags", { path: "/v1/nodes/1/tags", body: {}, status: 404 }],
  ["PUT /v1/nodes/:id/maintenance", { path: "/v1/nodes/1/maintenance", body: { maintenance: true }, status: 404 }],
  ...["restart", "reload", "reinit", "password", "stop"].map((order) =>
    [`POST /v1/nodes/:id/${order}`, { path: `/v1/nodes/1/${order}`, body: {}, status: 404 }] as const
  ),
  ["POST /v1/tokens", { body: { name: "ci", permission: "read" }, status: 201 }],
  ["GET /v1/tokens", { status: 200 }],
  ["DELETE /v1/tokens/:name", { path: "/v1/tokens/ci", status: 200 }],
  ["POST /v1/ui/links", { body: { name: "ann", permission: "read" }, status: 201 }],
  ["POST /v1/ui/session", { status: 401 }],
  ["DELETE /v1/ui/session", { status: 200 }],
  ["GET /v1/statistics", { status: 409 }],
  ["POST /v1/join-tokens", { body: {}, status: 409 }],
  ["POST /v1/join", { path: "/v1/join?token_id=00&message=AA", status: 403 }],
  ["GET /v1/changes/:id", { path: "/v1/changes/a", status: 200 }],
  ["DELETE /v1/changes/:id", { path: "/v1/changes/a", status: 200 }],
  ["GET /v1/nodes/:id/logs", { path: "/v1/nodes/1/logs", status: 200 }],
  ["GET /v1/slots", { status: 200 }],
  ["GET /v1/sessions", { status: 200 }],
  ...["cancel", "terminate"].map((kind) =>
    [`POST /v1/nodes/:id/${kind}`, { path: `/v1/nodes/1/${kind}`, body: { pid: 7, start: "1" }, status: 409 }] as const
  ),
  ["GET /v1/doctor", { status: 200 }],
  ["GET /v1/tuning", { status: 409 }],
  ["GET /v1/report", { status: 200 }],
  ["GET /v1/router", { status: 404 }],
  ["GET /readyz/router", { status: 503 }],
  ["GET /v1/router/risks", { status: 409 }],
  ["POST /v1/routers/poll", {
    body: {
      router: "r1",
      levels: { min: 1, max: 1 },
      sequence: 1,
      version: "",
      confirm: false,
      follows: false,
      report: null,
      answers: [],
    },
    status: 409,
  }],
  ["POST /v1/routers/ask", { body: { kind: "sync_waiters", member: 1 }, status: 409 }],
  ["POST /v1/router/preflight", { body: {}, status: 200 }],
  ["POST /v1/router/drain", { body: {}, status: 404 }],
  ["POST /v1/router/resume", { body: {}, status: 404 }],
  ["POST /v1/functions", { body: {}, status: 409 }],
  ["POST /v1/election", { body: {}, status: 200 }],
  ["POST /v1/transfer", { body: {}, status: 409 }],
  ["POST /v1/snapshot", { body: {}, status: 202 }],
  ["POST /v1/nodes", { body: LEARNER, status: 201 }],
  ["POST /v1/nodes/:id/demote", { path: "/v1/nodes/2/demote", body: {}, status: 404 }],
  ["POST /v1/nodes/:id/promote", { path: "/v1/nodes/2/promote", body: {}, status: 409 }],
  ["GET /v1/secret", { status: 200 }],
  ["POST /v1/secret", { body: {}, status: 200 }],
  ["DELETE /v1/nodes/:id", { path: "/v1/nodes/2?force=true", status: 200 }],
];

/** Routes that change only the node that receives the request, and so write nothing to the Raft log. */
const LOCAL_CHANGES: ReadonlySet<string> = new Set([
  "PUT /v1/log-level",
  "POST /v1/metrics/reset",
  "POST /v1/ui/links",
  "POST /v1/router/preflight",
  "POST /v1/router/drain",
  "POST /v1/router/resume",
  "POST /v1/functions",
  "POST /v1/dry-run",
  "POST /v1/election",
  "POST /v1/snapshot",
]);

/** The parts of the OpenAPI document that these tests read. */
interface Document extends JsonSchema {
  readonly openapi: string;
  readonly paths: Record<string, Record<string, Operation>>;
}

interface Operation {
  readonly operationId: string;
  readonly parameters?: readonly { readonly name: string; readonly in: string; readonly schema: JsonSchema }[];
  readonly requestBody?: { content: Record<string, { schema: JsonSchema }> };
  readonly responses: Record<string, { readonly content: Record<string, { schema: JsonSchema }> }>;
}

async function documentOf({ ask }: ApiTestNode): Promise<Document> {
  const { status, body } = await ask("GET", "/openapi.json");
  assertEquals(status, 200);
  return body as unknown as Document;
}

/** The description of a route such as "GET /v1/nodes/:id". Fails if there is none. */
function operationOf({ paths }: Document, route: string): Operation {
  const [method = "", path = ""] = route.split(" ");
  const template = path.replaceAll(/:(\w+)\*?/g, "{$1}");
  const operation = paths[template]?.[method.toLowerCase()];
  assert(operation, `${route} is not described`);
  return operation;
}

function nameOf({ method, path }: { method: string; path: string }): string {
  return `${method} ${path}`;
}

async function sendSample(
  node: ApiTestNode,
  route: string,
  { path, body, endless = false }: Omit<Sample, "status">,
  extraHeaders: Record<string, string> = {},
): Promise<ApiTestResponse> {
  const [method = "", routePath = ""] = route.split(" ");
  if (body === LEARNER) {
    body = { ...LEARNER, raft_address: await node.newcomer(LEARNER.id) };
  }

  if (!endless) return await node.ask(method, path ?? routePath, body, extraHeaders);
  const response = await node.fetch(path ?? routePath, {
    method,
    headers: body === undefined ? {} : { "content-type": "application/json" },
    body: body === undefined ? null : JSON.stringify(body),
  });

  const reader = response.body?.getReader();
  const { value } = await reader?.read() ?? {};
  await reader?.cancel();
  const text = new TextDecoder().decode(value);
  const [first = ""] = text.split("\n");
  const { status, headers } = response;
  const isJson = headers.get("content-type")?.includes("json");
  return { status, headers, body: isJson ? JSON.parse(first) : { text } };
}

Deno.test("the OpenAPI document describes every route once, with its path parameters", () =>
  withNode(async (node) => {
    const document = await documentOf(node);
    assertMatch(document.openapi, /^3\.1\./);
    const described = Object.values(document.paths).flatMap((methods) => Object.values(methods));

    for (const route of ROUTES) operationOf(document, nameOf(route));
    assertEquals(described.length, ROUTES.length);
    const ids = described.map(({ operationId }) => operationId);
    assertEquals(new Set(ids).size, ids.length);

    for (const { path, method } of ROUTES) {
      const operation = operationOf(document, `${method} ${path}`);
      const inPath = (operation.parameters ?? []).filter((parameter) => parameter.in === "path");
      assertEquals(inPath.map(({ name }) => name), [...path.matchAll(/:(\w+)/g)].map(([, name]) => name ?? ""));
    }
  }));

Deno.test("every route's response matches the OpenAPI document", () =>
  withNode(async (node) => {
    const document = await documentOf(node);
    const sampled = SAMPLES.map(([route]) => route);
    assertEquals(ROUTES.map(nameOf).filter((name) => !sampled.includes(name)), [], "these routes have no sample");

    for (const [route, sample] of SAMPLES) {
      const response = await sendSample(node, route, sample);
      assertEquals(response.status, sample.status, `${route}: ${JSON.stringify(response.body)}`);
      assertMatchesDocument(document, route, response);
    }
  }));

Deno.test("every replicated change can be cancelled in advance, and otherwise reports its commit", () =>
  withNode(async ({ ask, ...node }) => {
    const mutatingRoutes = new Set(ROUTES.filter(isMutatingRoute).map(nameOf));
    const stateOf = async (method: string, id: string): Promise<unknown> =>
      (await ask(method, `/v1/changes/${id}`)).body.state;
    let checked = 0;
    for (const [route, sample] of SAMPLES) {
      const isChange = mutatingRoutes.has(route) && sample.status < 300;
      if (!isChange || LOCAL_CHANGES.has(route) || route.includes("/changes/")) continue;

      checked += 1;
      const send = (id: string): Promise<ApiTestResponse> =>
        sendSample({ ask, ...node }, route, sample, { "idempotency-key": id });
      const [cancelledId, completedId] = [`early-${checked}`, `done-${checked}`];

      // DELETE /v1/changes/:id cancels the change with that idempotency key, and returns its state.
      assertEquals(await stateOf("DELETE", cancelledId), "cancelled");
      const refused = await send(cancelledId);
      assertMatch(JSON.stringify(refused.body), /was canceled/, route);

      // Once the change is done, it is too late to cancel.
      assertEquals((await send(completedId)).status, sample.status, route);
      const state = String(await stateOf("DELETE", completedId));
      assertMatch(state, /^(committed|started)$/, route);

      assertEquals(await stateOf("GET", cancelledId), "cancelled", route);
    }
    assert(checked > 15);
  }));

/** Asserts that the document describes a response's status, content type and body. */
function assertMatchesDocument(document: Document, route: string, response: ApiTestResponse): void {
  const { responses } = operationOf(document, route);
  const type = response.headers.get("content-type") ?? "";
  const described = responses[response.status];
  const isProblem = type === "application/problem+json";
  const problem = (document.components as { responses: Operation["responses"] }).responses.problem;
  const { content } = described && !isProblem ? described : problem ?? { content: {} };
  const schema = content[type]?.schema;
  assert(schema, `${route} answers ${response.status} with ${type}`);
  if (!type.includes("json")) return;
  assertEquals(schemaViolations(schema, response.body, "$", document), [], route);
}

Deno.test("every route rejects a request body that violates its schema", () =>
  withNode(async (node) => {
    const document = await documentOf(node);
    let checked = 0;

    for (const [route, sample] of SAMPLES) {
      const { requestBody } = operationOf(document, route);
      const schema = requestBody?.content["application/json"]?.schema;
      if (!schema) continue;
      checked += 1;
      assertEquals(schemaViolations(schema, sample.body, "$", document), [], route);
      for (const body of wrongBodies(schema)) {
        const wrong = { ...sample, body };
        const response = await sendSample(node, route, wrong);
        assertEquals(
          [response.status, response.body.code],
          [400, "bad_request"],
          `${route} took ${JSON.stringify(body)}`,
        );
        assertMatchesDocument(document, route, response);
      }
    }
    assert(checked > 20);
  }));

/** Bodies that a schema forbids. */
function wrongBodies(schema: JsonSchema): unknown[] {
  const properties = Object.keys((schema.properties ?? {}) as JsonSchema);
  const wrong: unknown[] = [[], ...properties.map((name) => ({ [name]: [{}] }))];
  if (schema.required) wrong.push({});
  if (schema.additionalProperties === false) wrong.push({ no_such_field: 1 });
  return wrong.filter((body) => schemaViolations(schema, body).length > 0);
}

Deno.test("every route rejects a malformed number or boolean in its path or query", () =>
  withNode(async (node) => {
    const document = await documentOf(node);
    let checked = 0;

    for (const [route, sample] of SAMPLES) {
      for (const parameter of operationOf(document, route).parameters ?? []) {
        if (parameter.schema.type === "string") continue;
        checked += 1;
        const { name } = parameter;
        const [, routePath = ""] = route.split(" ");
        const plain = (sample.path ?? routePath).split("?")[0] ?? "";
        const path = parameter.in === "query" ? `${plain}?${name}=x&index=1` : routePath.replace(`:${name}`, "x");
        const response = await sendSample(node, route, { ...sample, path });
        assertEquals(response.status, 400, `${route} took ${name}=x`);
        assertMatch(String(response.body.detail), new RegExp(`^${name}: `));
      }
    }
    assert(checked > 12);
  }));

Deno.test("jsonSchemaOf() converts a Valibot schema to JSON Schema", () => {
  const schema = v.strictObject({
    id: v.pipe(v.number(), v.integer(), v.minValue(1), v.maxValue(9)),
    name: v.optional(v.pipe(v.string(), v.maxLength(5)), "x"),
    set: v.record(v.string(), v.nullable(v.union([v.string(), v.boolean()]))),
  });
  assertEquals(jsonSchemaOf(schema), {
    type: "object",
    properties: {
      id: { type: "integer", minimum: 1, maximum: 9 },
      name: { type: "string", maxLength: 5, default: "x" },
      set: {
        type: "object",
        additionalProperties: { anyOf: [{ anyOf: [{ type: "string" }, { type: "boolean" }] }, { type: "null" }] },
      },
    },
    required: ["id", "set"],
    additionalProperties: false,
  });
});

Deno.test("every route that pgraft ctl and the web UI may call has exactly one handler", () => {
  const served = ROUTES.map(nameOf).filter((name) => name in API);
  assertEquals(served.toSorted(), Object.keys(API).toSorted());
});
