// Tests the API against its OpenAPI document, by sending a sample request for every route to a single node without
// PostgreSQL. A new route needs a sample here. On such a node, a route that needs a database responds with 409, one
// about a database node with 404, and a load balancer's check for a role with 503.
import { assert, assertEquals, assertGreater, assertMatch } from "@std/assert";
import * as v from "valibot";
import { type ApiTestNode, type ApiTestResponse, withNode } from "../../../tests/kits/server/api/api_kit.ts";
import { schemaViolations } from "../../../tests/kits/server/api/schema_kit.ts";
import { idleNode } from "../../../tests/kits/server/node_kit.ts";
import { API } from "../../api/mod.ts";
import type { JsonSchema } from "./contract.ts";
import { jsonSchemaOf } from "./openapi.ts";
import { isMutatingRoute } from "./route.ts";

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

/** The node that a sample adds as a Raft learner. `sendSample()` starts it, and substitutes its real address. */
const LEARNER = { id: 2, raft_address: "127.0.0.1:8", role: "learner" };

/** A request for each route that imitates Patroni, or ramd, a cluster manager that pgraft replaces. */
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
  // etcd's API takes Base64: the key is "a", and the value "1".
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
  // These two are refused because the password verifier is not a SCRAM verifier.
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

/** Reads only the first line of an endless response. */
async function firstLineOf(response: Response): Promise<ApiTestResponse> {
  const reader = response.body?.getReader();
  const { value } = await reader?.read() ?? {};
  await reader?.cancel();

  const text = new TextDecoder().decode(value);
  const [firstLine = ""] = text.split("\n");
  const { status, headers } = response;
  const isJson = headers.get("content-type")?.includes("json");
  return { status, headers, body: isJson ? JSON.parse(firstLine) : { text } };
}

async function sendSample(
  node: ApiTestNode,
  route: string,
  sample: Sample,
  headers: Record<string, string> = {},
): Promise<ApiTestResponse> {
  const [method = "", routePath = ""] = route.split(" ");
  const path = sample.path ?? routePath;
  if (sample.endless) return await firstLineOf(await node.fetch(path, { method }));

  const body = sample.body === LEARNER ? { ...LEARNER, raft_address: await node.newcomer(LEARNER.id) } : sample.body;
  return await node.ask(method, path, body, headers);
}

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

Deno.test("the OpenAPI document is of version 3.1", () =>
  withNode(async (node) => {
    const document = await documentOf(node);

    assertMatch(document.openapi, /^3\.1\./);
  }));

Deno.test("the OpenAPI document describes exactly the routes, each under its own ID", () =>
  withNode(async (node) => {
    const document = await documentOf(node);

    const described = Object.values(document.paths).flatMap((methods) => Object.values(methods));
    const idsOfRoutes = new Set(ROUTES.map((route) => operationOf(document, nameOf(route)).operationId));
    assertEquals(described.length, ROUTES.length);
    assertEquals(idsOfRoutes.size, ROUTES.length);
  }));

Deno.test("the OpenAPI document lists each route's path parameters", () =>
  withNode(async (node) => {
    const document = await documentOf(node);

    for (const route of ROUTES) {
      const { parameters = [] } = operationOf(document, nameOf(route));
      const described = parameters.filter((parameter) => parameter.in === "path").map(({ name }) => `:${name}`);

      assertEquals<string[]>(described, route.path.match(/:\w+/g) ?? [], nameOf(route));
    }
  }));

Deno.test("every route has a sample", () => {
  const sampled = new Set(SAMPLES.map(([route]) => route));

  assertEquals(ROUTES.map(nameOf).filter((route) => !sampled.has(route)), []);
});

Deno.test("every route's response matches the OpenAPI document", () =>
  withNode(async (node) => {
    const document = await documentOf(node);

    for (const [route, sample] of SAMPLES) {
      const response = await sendSample(node, route, sample);

      assertEquals(response.status, sample.status, `${route}: ${JSON.stringify(response.body)}`);
      assertMatchesDocument(document, route, response);
    }
  }));

const MUTATING_ROUTES = new Set(ROUTES.filter(isMutatingRoute).map(nameOf));

// A client names a change by its Idempotency-Key header, and can cancel it under that name at /v1/changes/KEY.

/** The samples that succeed in writing to the Raft log, except for the cancellation itself. */
const REPLICATED_CHANGES = SAMPLES.filter(([route, { status }]) =>
  MUTATING_ROUTES.has(route) && status < 300 && !LOCAL_CHANGES.has(route) && !route.includes("/changes/")
);

/** Tries to cancel the change with this idempotency key, and returns its state afterwards. */
async function cancelChange({ ask }: ApiTestNode, key: string): Promise<string> {
  const { body } = await ask("DELETE", `/v1/changes/${key}`);
  return String(body.state);
}

Deno.test("every replicated change can be cancelled in advance", () =>
  withNode(async (node) => {
    assertGreater(REPLICATED_CHANGES.length, 15, "the filter must not skip most samples");

    for (const [index, [route, sample]] of REPLICATED_CHANGES.entries()) {
      const key = `early-${index}`;
      assertEquals(await cancelChange(node, key), "cancelled");

      const response = await sendSample(node, route, sample, { "idempotency-key": key });
      // Later samples depend on this one, so it is now made under another key.
      await sendSample(node, route, sample, { "idempotency-key": `done-${index}` });

      assertMatch(JSON.stringify(response.body), /was canceled/, route);
      const change = await node.ask("GET", `/v1/changes/${key}`);
      assertEquals(change.body.state, "cancelled", route);
    }
  }));

Deno.test("no replicated change can be cancelled once it has succeeded", () =>
  withNode(async (node) => {
    for (const [index, [route, sample]] of REPLICATED_CHANGES.entries()) {
      const key = `done-${index}`;
      const response = await sendSample(node, route, sample, { "idempotency-key": key });
      assertEquals(response.status, sample.status, route);

      const state = await cancelChange(node, key);

      assertMatch(state, /^(committed|started)$/, route);
    }
  }));

/** The samples of the routes that take a JSON body, each with the schema of that body. */
function samplesWithBody(document: Document): { route: string; sample: Sample; schema: JsonSchema }[] {
  const found = SAMPLES.flatMap(([route, sample]) => {
    const schema = operationOf(document, route).requestBody?.content["application/json"]?.schema;
    return schema ? [{ route, sample, schema }] : [];
  });
  assertGreater(found.length, 20, "the document must describe the request bodies");
  return found;
}

/** Bodies that a schema forbids: an array, each field with a wrong type, no fields, and an unknown field. */
function wrongBodies(schema: JsonSchema): unknown[] {
  const properties = Object.keys((schema.properties ?? {}) as JsonSchema);
  const wrong: unknown[] = [[], ...properties.map((name) => ({ [name]: [{}] }))];
  if (schema.required) wrong.push({});
  if (schema.additionalProperties === false) wrong.push({ no_such_field: 1 });
  return wrong.filter((body) => schemaViolations(schema, body).length > 0);
}

Deno.test("every sample's body matches the OpenAPI document", () =>
  withNode(async (node) => {
    const document = await documentOf(node);

    for (const { route, sample, schema } of samplesWithBody(document)) {
      assertEquals(schemaViolations(schema, sample.body, "$", document), [], route);
    }
  }));

Deno.test("every route rejects a request body that violates its schema", () =>
  withNode(async (node) => {
    const document = await documentOf(node);

    for (const { route, sample, schema } of samplesWithBody(document)) {
      for (const body of wrongBodies(schema)) {
        const response = await sendSample(node, route, { ...sample, body });

        assertEquals(response.status, 400, `${route} took ${JSON.stringify(body)}`);
        assertEquals(response.body.code, "bad_request", route);
        assertMatchesDocument(document, route, response);
      }
    }
  }));

/** For each parameter that is not a string, its route's sample with "x" as that parameter's value. */
function samplesWithMalformedParameter(document: Document): { route: string; name: string; sample: Sample }[] {
  const found = SAMPLES.flatMap(([route, sample]) => {
    const [, routePath = ""] = route.split(" ");
    const [withoutQuery] = (sample.path ?? routePath).split("?");
    const { parameters = [] } = operationOf(document, route);

    return parameters.filter(({ schema }) => schema.type !== "string").map(({ name, in: place }) => {
      // GET /v1/log/wait requires `index`.
      const path = place === "query" ? `${withoutQuery}?${name}=x&index=1` : routePath.replace(`:${name}`, "x");
      return { route, name, sample: { ...sample, path } };
    });
  });
  assertGreater(found.length, 12, "the document must describe the parameters");
  return found;
}

Deno.test("every route rejects a malformed number or boolean in its path or query", () =>
  withNode(async (node) => {
    const document = await documentOf(node);

    for (const { route, name, sample } of samplesWithMalformedParameter(document)) {
      const response = await sendSample(node, route, sample);

      assertEquals(response.status, 400, `${route} took ${name}=x`);
      assertMatch(String(response.body.detail), new RegExp(`^${name}: `));
    }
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
