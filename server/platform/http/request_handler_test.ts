// Tests the request handler without a socket: error responses, limits for each caller, auditing and deadlines.
import { assert, assertEquals, assertMatch } from "@std/assert";
import { RaftError, type RaftErrorCode } from "../../../raft/mod.ts";
import { wordingOf } from "../../../tests/wording/mod.ts";
import { SERVE } from "../../../tests/wording/patterns/serve.ts";
import { type AuditedCall, AuditTrail } from "./audit.ts";
import type { AccessRules, RequestSource } from "./access.ts";
import { MAX_CALLER_BYTES, MAX_CALLER_REQUESTS, RESPONSE_COPIES } from "./caller_load.ts";
import { Problem } from "./problem.ts";
import { RequestHandler, type RequestHandlerOptions } from "./request_handler.ts";
import { jsonResponse, type Route } from "./route.ts";

const assertWording = wordingOf(import.meta.url);

type Handle = Route["handle"];
type Handler = (request: Request) => Promise<Response>;

const ADMIN = "t".repeat(20);
const READER = "r".repeat(20);
const RULES: AccessRules = {
  identify: (token) => {
    if (token === ADMIN) return { caller: "token admin", permission: "administer" };
    return token === READER ? { caller: "token reader", permission: "read" } : null;
  },
  authenticationHint: "",
};

/** A handler with the routes GET /a, POST /a and GET /open (which needs no token), and a body limit of 10 bytes. */
function handlerOf(
  handle: Handle,
  options: Partial<RequestHandlerOptions> = {},
  from: RequestSource = { kind: "socket" },
  { isStopping = false } = {},
): Handler {
  const route = (method: Route["method"], access: Route["access"]): Route => ({
    method,
    path: "/a",
    access,
    summary: "",
    handle,
  });
  const handler = new RequestHandler({
    routes: [route("GET", "read"), route("POST", "operate"), { ...route("GET", "open"), path: "/open" }],
    rules: RULES,
    maxBodyBytes: 10,
    apiOf: (id) => `api-${id}`,
    onRequest: () => {},
    onResponse: () => {},
    audit: new AuditTrail("off"),
    onError: () => {},
    nowMs: () => 0,
    ...options,
  });
  if (isStopping) void handler.drain();
  return async (request) => {
    try {
      return await handler.handle(request, from);
    } finally {
      handler.close();
    }
  };
}

function get(path = "/a", headers: HeadersInit = {}): Request {
  return new Request(`http://a${path}`, { headers });
}

function post(body: string): Request {
  const headers = { "content-type": "application/json" };
  return new Request("http://a/a", { method: "POST", headers, body });
}

function failing(error: unknown): Handle {
  return () => Promise.reject(error);
}

/** Each error of Raft, and the status and code that it becomes for a read and for a change. */
const RAFT_ERRORS: [RaftErrorCode, read: [number, string], change: [number, string]][] = [
  ["not_leader", [503, "not_leader"], [503, "not_leader"]],
  ["no_quorum", [503, "no_quorum"], [503, "no_quorum"]],
  ["busy", [429, "busy"], [429, "busy"]],
  ["too_large", [413, "too_large"], [413, "too_large"]],
  ["outcome_unknown", [504, "outcome_unknown"], [504, "outcome_unknown"]],
  ["membership", [409, "conflict"], [409, "conflict"]],
  ["bad_call", [503, "no_quorum"], [503, "no_quorum"]],
  // A change that was in progress when the node stopped may have been committed.
  ["stopped", [503, "stopping"], [504, "outcome_unknown"]],
  ["apply_failed", [503, "stopping"], [504, "outcome_unknown"]],
  ["storage_failed", [503, "stopping"], [504, "outcome_unknown"]],
];

for (const [code, read, change] of RAFT_ERRORS) {
  Deno.test(`the Raft error "${code}" is ${read.join(" ")} for a read and ${change.join(" ")} for a change`, async () => {
    const handler = handlerOf(failing(new RaftError(code, "The reason")));
    for (const [request, expected] of [[get(), read], [post("{}"), change]] as const) {
      const response = await handler(request);
      const body = await response.json();
      assertEquals([response.status, body.code], expected);
      const [expectedStatus] = expected;
      assertEquals([body.status, body.detail], [expectedStatus, "The reason"]);
    }
  });
}

Deno.test("an error response follows RFC 9457, and includes the request ID and the leader", async () => {
  const leader = { id: 2, address: "b:1" };
  const error = new RaftError("not_leader", "The reason", { leader });
  const response = await handlerOf(failing(error))(get("/a", { "x-request-id": "c0ffee" }));

  assertEquals(response.headers.get("content-type"), "application/problem+json");
  assertEquals(response.headers.get("x-request-id"), "c0ffee");
  assertEquals(await response.json(), {
    type: "about:blank",
    title: "Service Unavailable",
    status: 503,
    code: "not_leader",
    detail: "The reason",
    request_id: "c0ffee",
    leader: { id: 2, api: "api-2" },
  });
});

Deno.test("an unexpected error is 500, and is reported with the request's id", async () => {
  const recorded: unknown[] = [];
  const error = new Error("A defect");
  const handler = handlerOf(failing(error), { onError: (...args) => recorded.push(args) });

  const response = await handler(get("/a", { "x-request-id": "r1" }));

  const { status, code, detail } = await response.json();
  assertEquals([status, code], [500, "internal"]);
  assertMatch(detail, /A defect/);
  assertEquals(recorded, [[error, "r1"]]);
});

Deno.test("X-Request-Id is kept if it is valid, and otherwise a unique one is generated", async () => {
  const handler = handlerOf(() => jsonResponse({}));
  const idOf = async (requestId: string | null): Promise<string> => {
    const headers = requestId === null ? {} : { "x-request-id": requestId };
    return (await handler(get("/a", headers))).headers.get("x-request-id") ?? "";
  };

  assertEquals(await idOf("aZ09._-"), "aZ09._-");
  assertEquals(await idOf("a".repeat(64)), "a".repeat(64));
  const generated = [];
  for (const requestId of [null, "a".repeat(65), "a b", "<script>", ""]) {
    generated.push(await idOf(requestId));
  }
  for (const id of generated) assertMatch(id, /^[0-9a-f]{8}-[0-9a-z]+$/);
  assertEquals(new Set(generated).size, generated.length);
});

Deno.test("an unsupported method is 405, with the allowed methods", async () => {
  const response = await handlerOf(() => jsonResponse({}))(new Request("http://a/a", { method: "DELETE" }));

  assertEquals(response.status, 405);
  assertEquals(response.headers.get("allow"), "GET, HEAD, POST");
  assertEquals((await response.json()).code, "method_not_allowed");
});

Deno.test("an unknown path is 404", async () => {
  const response = await handlerOf(() => jsonResponse({}))(get("/b"));
  assertEquals([response.status, (await response.json()).code], [404, "not_found"]);
});

Deno.test("HEAD is answered as GET, without the body", async () => {
  const handler = handlerOf(() => jsonResponse({ a: 1 }));
  const response = await handler(new Request("http://a/a", { method: "HEAD" }));

  assertEquals([response.status, response.body], [200, null]);
  assertEquals(response.headers.get("content-type"), "application/json");
});

Deno.test("a route's handler receives the query and the body", async () => {
  const handler = handlerOf(({ query, body }) => jsonResponse({ q: query.get("q"), body }));
  const read = await handler(get("/a?q=%C3%BC&q=2"));
  assertEquals(await read.json(), { q: "ü", body: "" });

  const change = await handler(post("{}"));
  assertEquals(await change.json(), { q: null, body: "{}" });
});

Deno.test("a body over the limit never reaches its handler", async () => {
  const handler = handlerOf(() => {
    throw new Problem("conflict", "The handler was called");
  });
  const response = await handler(post("x".repeat(11)));

  assertEquals((await response.json()).code, "too_large");
});

Deno.test("a caller with too many concurrent requests gets 429, while other callers and health checks are served", async (t) => {
  const held = Promise.withResolvers<void>();
  const handle: Handle = async ({ identity }) => {
    if (identity.permission === "read") await held.promise;
    return jsonResponse({});
  };
  const route = { method: "GET", path: "/a", access: "read", summary: "", responseBytes: 0, handle } as const;
  const routes = [route, { ...route, path: "/open", access: "open" } as const];
  const handler = handlerOf(handle, { routes }, { kind: "tcp", host: "10.0.0.9" });
  const getAs = (token: string): Promise<Response> => handler(get("/a", { authorization: `Bearer ${token}` }));
  const first = Array.from({ length: MAX_CALLER_REQUESTS }, () => getAs(READER));

  const refused = await getAs(READER);
  assertEquals([refused.status, refused.headers.get("retry-after")], [429, "1"]);
  await assertWording(t, (await refused.json()).detail);
  assertEquals([(await getAs(ADMIN)).status, (await handler(get("/open"))).status], [200, 200]);
  held.resolve();

  assertEquals(new Set((await Promise.all(first)).map(({ status }) => status)), new Set([200]));
  assertEquals((await getAs(READER)).status, 200);
});

Deno.test("a caller's next request waits until its large response has been sent", async () => {
  const unread: (() => void)[] = [];
  const handler = handlerOf(() => jsonResponse("x".repeat(MAX_CALLER_BYTES)), {}, {
    kind: "tcp",
    host: "10.0.0.9",
    onSent: (run) => unread.push(run),
  });
  const getAs = (token: string): Promise<Response> => handler(get("/a", { authorization: `Bearer ${token}` }));

  await getAs(READER);
  const second = getAs(READER);
  await getAs(ADMIN);

  // Only the reader's first response and the administrator's exist so far.
  assertEquals(unread.length, 2);

  const [markFirstAsSent] = unread;
  markFirstAsSent?.();
  assertEquals((await second).status, 200);
});

Deno.test("only as many of a caller's large reads run at once as fit its memory limit", async () => {
  const held = Promise.withResolvers<void>();
  let started = 0;
  const handle: Handle = async ({ identity }) => {
    if (identity.permission !== "read") return jsonResponse({ started });
    started += 1;
    await held.promise;
    return jsonResponse({});
  };

  // Two such responses fill the limit.
  const responseBytes = MAX_CALLER_BYTES / RESPONSE_COPIES / 2;
  const routes = [{ method: "GET", path: "/a", access: "read", summary: "", responseBytes, handle } as const];
  const handler = handlerOf(handle, { routes }, { kind: "tcp", host: "10.0.0.9" });
  const getAs = (token: string): Promise<Response> => handler(get("/a", { authorization: `Bearer ${token}` }));

  const reads = Array.from({ length: 5 }, () => getAs(READER));
  const observed = await (await getAs(ADMIN)).json();

  held.resolve();
  assertEquals((await Promise.all(reads)).map(({ status }) => status), [200, 200, 200, 200, 200]);
  assertEquals(observed, { started: 2 });
});

Deno.test("Content-Length is 0 for OPTIONS, and that of the GET response for HEAD", async () => {
  const handler = handlerOf(() => jsonResponse({}));
  for (const [method, length] of [["OPTIONS", "0"], ["HEAD", "3"]] as const) {
    assertEquals((await handler(new Request("http://a/open", { method }))).headers.get("content-length"), length);
  }
});

Deno.test("a stopping node serves only routes that need no token", async () => {
  const handler = handlerOf(() => jsonResponse({}), {}, { kind: "socket" }, { isStopping: true });
  const refused = await handler(post("{}"));

  assertEquals([refused.status, (await refused.json()).code], [503, "stopping"]);
  assertEquals((await handler(get("/open"))).status, 200);
});

Deno.test("every request is observed once, with its method, status and time", async () => {
  const observed: unknown[] = [];
  let started = 0;
  let nowMs = 0;
  const handler = handlerOf(() => jsonResponse({}, 201), {
    nowMs: () => nowMs += 5,
    onRequest: () => started += 1,
    onResponse: (request, status, tookMs) => observed.push([request.method, status, tookMs]),
  });

  await handler(get());
  await handler(get("/b"));
  await handler(post("x".repeat(11)));

  assertEquals(observed, [["GET", 201, 5], ["GET", 404, 5], ["POST", 413, 5]]);
  assert(started === observed.length);
});

Deno.test("changes and rejected requests are audited, and successful reads are not", async () => {
  const recorded: AuditedCall[] = [];
  const handle: Handle = ({ body }) => {
    if (body === "{}") return jsonResponse({});
    throw new Problem("conflict", "Not now");
  };
  const audit = { isEnabled: () => true, record: (call: AuditedCall) => void recorded.push(call) };
  const local = handlerOf(handle, { audit });
  const handler = handlerOf(handle, { audit }, { kind: "tcp", host: "127.0.0.1" });
  const postAs = (token: string, body = "{}"): Request =>
    new Request("http://a/a?x=1", {
      method: "POST",
      headers: { authorization: `Bearer ${token}`, "x-request-id": "id" },
      body,
    });

  await handler(get());
  await handler(get("/open"));
  await handler(get("/nowhere"));
  await local(post("{}"));
  await local(post("[]"));
  await handler(postAs(ADMIN));
  await handler(postAs(READER));
  await handler(postAs("x".repeat(20)));

  assertEquals(
    recorded.map(({ caller, from, call, request, outcome }) => [caller, from, call, request, outcome].join("|")),
    [
      "nobody|127.0.0.1|GET /a||unauthorized",
      "local operator|unix socket|POST /a|{}|done",
      "local operator|unix socket|POST /a|[]|conflict",
      "token admin|127.0.0.1|POST /a|{}|done",
      "token reader|127.0.0.1|POST /a||forbidden",
      "nobody|127.0.0.1|POST /a||unauthorized",
    ],
  );
  assertEquals(recorded.find(({ caller }) => caller === "token admin")?.requestId, "id");
});

Deno.test("an expired client timeout keeps a change from its handler, but not a read", async () => {
  const handledMethods: string[] = [];
  const handler = handlerOf(({ request }) => {
    handledMethods.push(request.method);
    return Promise.resolve(jsonResponse({}));
  });
  const headers = { "x-pgraft-timeout-ms": "0" };
  const late = new Request("http://a/a", { method: "POST", headers });

  const body = await (await handler(late)).json();
  await handler(get("/a", headers));

  assertMatch(body.detail, SERVE.requestHadNoEffect);
  assertEquals([body.code, handledMethods], ["no_quorum", ["GET"]]);
});

Deno.test("a failure after a committed step is reported as an unknown outcome", async (t) => {
  const handler = handlerOf(({ deadline }) => {
    deadline.markCommitted();
    return Promise.reject(new RaftError("no_quorum", "Nothing happened"));
  });
  const { code, detail } = await (await handler(post("{}"))).json();

  assertEquals(code, "outcome_unknown");
  await assertWording(t, detail);
});
