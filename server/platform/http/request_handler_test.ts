// Tests the request handler without a socket: error responses, limits for each caller, auditing and deadlines.
// A read is a GET, and a change is a POST. A caller is whoever has a given token; the Unix socket needs none.
import { assertEquals, assertMatch, assertStringIncludes } from "@std/assert";
import { RaftError, type RaftErrorCode } from "../../../raft/mod.ts";
import { wordingOf } from "../../../tests/wording/mod.ts";
import { SERVE } from "../../../tests/wording/patterns/serve.ts";
import { type AuditedCall, AuditTrail } from "./audit.ts";
import type { AccessRules, RequestSource } from "./access.ts";
import { MAX_CALLER_BYTES, MAX_CALLER_REQUESTS, RESPONSE_COPIES } from "./caller_load.ts";
import { Problem } from "./problem.ts";
import { RequestHandler, type RequestHandlerOptions } from "./request_handler.ts";
import { jsonResponse, type Route } from "./route.ts";

/** Compares a whole text with its snapshot in tests/wording/snapshots. */
const assertWording = wordingOf(import.meta.url);

type Handle = Route["handle"];
type Send = (request: Request) => Promise<Response>;

const ADMIN = "t".repeat(20);
const READER = "r".repeat(20);
const RULES: AccessRules = {
  identify: (token) => {
    if (token === ADMIN) return { caller: "token admin", permission: "administer" };
    return token === READER ? { caller: "token reader", permission: "read" } : null;
  },
  authenticationHint: "",
};

const MAX_BODY_BYTES = 10;
const OVERSIZED_BODY = "x".repeat(MAX_BODY_BYTES + 1);
const REMOTE = { kind: "tcp", host: "10.0.0.9" } as const;

interface Setup extends Partial<RequestHandlerOptions> {
  /** Where requests come from; by default the Unix socket. */
  readonly from?: RequestSource;
  /** The memory that GET /a reserves for its response. */
  readonly responseBytes?: number;
  readonly isStopping?: boolean;
}

/** Serves GET /a, POST /a and GET /open (which needs no token) by `handle`. Returns a function to send requests. */
function serve(handle: Handle, setup: Setup = {}): Send {
  const { from = { kind: "socket" }, responseBytes, isStopping = false, ...options } = setup;
  const common = { summary: "", handle, ...responseBytes === undefined ? {} : { responseBytes } };
  const handler = new RequestHandler({
    routes: [
      { ...common, method: "GET", path: "/a", access: "read" },
      { ...common, method: "POST", path: "/a", access: "operate" },
      { ...common, method: "GET", path: "/open", access: "open" },
    ],
    rules: RULES,
    maxBodyBytes: MAX_BODY_BYTES,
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

const succeed: Handle = () => jsonResponse({});

function failWith(error: unknown): Handle {
  return () => Promise.reject(error);
}

function bearer(token: string): Record<string, string> {
  return { authorization: `Bearer ${token}` };
}

function get(path = "/a", headers: HeadersInit = {}): Request {
  return new Request(`http://a${path}`, { headers });
}

function post(body: string, headers: Record<string, string> = {}, path = "/a"): Request {
  return new Request(`http://a${path}`, {
    method: "POST",
    headers: { "content-type": "application/json", ...headers },
    body,
  });
}

/** Asserts that a response is an error with this status and code, and returns its detail. */
async function assertProblem(response: Response, expected: { status: number; code: string }): Promise<string> {
  const body = await response.json();
  assertEquals(response.status, expected.status);
  assertEquals(body.status, expected.status);
  assertEquals(body.code, expected.code);
  return body.detail;
}

// Error responses

const OUTCOME_UNKNOWN = { status: 504, code: "outcome_unknown" };

const RESPONSES_TO_RAFT_ERRORS: [RaftErrorCode, { status: number; code: string }][] = [
  ["not_leader", { status: 503, code: "not_leader" }],
  ["no_quorum", { status: 503, code: "no_quorum" }],
  ["bad_call", { status: 503, code: "no_quorum" }],
  ["busy", { status: 429, code: "busy" }],
  ["too_large", { status: 413, code: "too_large" }],
  ["membership", { status: 409, code: "conflict" }],
  ["outcome_unknown", OUTCOME_UNKNOWN],
];

for (const [raftCode, expected] of RESPONSES_TO_RAFT_ERRORS) {
  Deno.test(`the Raft error "${raftCode}" is ${expected.status} for reads and changes alike`, async () => {
    const send = serve(failWith(new RaftError(raftCode, "The reason")));

    for (const request of [get(), post("{}")]) {
      const response = await send(request);

      const detail = await assertProblem(response, expected);
      assertEquals(detail, "The reason");
    }
  });
}

// These errors stop the node.
for (const raftCode of ["stopped", "apply_failed", "storage_failed"] as const) {
  Deno.test(`the Raft error "${raftCode}" tells a read that the node is stopping`, async () => {
    const send = serve(failWith(new RaftError(raftCode, "The reason")));

    const response = await send(get());

    const detail = await assertProblem(response, { status: 503, code: "stopping" });
    assertEquals(detail, "The reason");
  });

  Deno.test(`the Raft error "${raftCode}" tells a change that it may have been committed`, async () => {
    const send = serve(failWith(new RaftError(raftCode, "The reason")));

    const response = await send(post("{}"));

    const detail = await assertProblem(response, OUTCOME_UNKNOWN);
    assertEquals(detail, "The reason");
  });
}

Deno.test("an error response is an RFC 9457 problem with the request ID and the leader", async () => {
  const error = new RaftError("not_leader", "The reason", { leader: { id: 2, address: "b:1" } });
  const send = serve(failWith(error), { apiOf: (id) => `api-${id}` });

  const response = await send(get("/a", { "x-request-id": "c0ffee" }));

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

Deno.test("an unexpected error is 500, with its message", async () => {
  const send = serve(failWith(new Error("A defect")));

  const response = await send(get());

  const detail = await assertProblem(response, { status: 500, code: "internal" });
  assertMatch(detail, /A defect/);
});

Deno.test("an unexpected error is reported with its request ID", async () => {
  const reports: unknown[] = [];
  const defect = new Error("A defect");
  const send = serve(failWith(defect), { onError: (error, requestId) => reports.push({ error, requestId }) });

  await send(get("/a", { "x-request-id": "r1" }));

  assertEquals(reports, [{ error: defect, requestId: "r1" }]);
});

Deno.test("an unsupported method is 405, with the allowed methods", async () => {
  const send = serve(succeed);

  const response = await send(new Request("http://a/a", { method: "DELETE" }));

  await assertProblem(response, { status: 405, code: "method_not_allowed" });
  assertEquals(response.headers.get("allow"), "GET, HEAD, POST");
});

Deno.test("an unknown path is 404", async () => {
  const send = serve(succeed);

  const response = await send(get("/b"));

  await assertProblem(response, { status: 404, code: "not_found" });
});

Deno.test("a body over the limit never reaches its route", async () => {
  const send = serve(failWith(new Problem("conflict", "The route was called")));

  const response = await send(post(OVERSIZED_BODY));

  await assertProblem(response, { status: 413, code: "too_large" });
});

Deno.test("a stopping node serves only routes that need no token", async () => {
  const send = serve(succeed, { isStopping: true });

  const change = await send(post("{}"));
  const open = await send(get("/open"));

  await assertProblem(change, { status: 503, code: "stopping" });
  assertEquals(open.status, 200);
});

// Requests and responses

Deno.test("a valid X-Request-Id of up to 64 characters is kept", async () => {
  const send = serve(succeed);

  for (const id of ["aZ09._-", "a".repeat(64)]) {
    const response = await send(get("/a", { "x-request-id": id }));

    assertEquals(response.headers.get("x-request-id"), id);
  }
});

Deno.test("a missing or invalid X-Request-Id is replaced by a unique one", async () => {
  const send = serve(succeed);
  const invalid = ["a".repeat(65), "a b", "<script>", ""].map((id) => get("/a", { "x-request-id": id }));

  const responses = await Promise.all([get(), ...invalid].map(send));

  const ids = responses.map(({ headers }) => headers.get("x-request-id") ?? "");
  for (const id of ids) assertMatch(id, /^[0-9a-f]{8}-[0-9a-z]+$/);
  assertEquals(new Set(ids).size, ids.length);
});

Deno.test("HEAD is answered as GET, without the body", async () => {
  const send = serve(() => jsonResponse({ a: 1 }));

  const response = await send(new Request("http://a/a", { method: "HEAD" }));

  assertEquals(response.status, 200);
  assertEquals(response.headers.get("content-type"), "application/json");
  assertEquals(response.body, null);
});

Deno.test("HEAD has the Content-Length of the GET response", async () => {
  const send = serve(succeed);

  const response = await send(new Request("http://a/open", { method: "HEAD" }));

  // `succeed` responds with an empty JSON object and a newline.
  assertEquals(response.headers.get("content-length"), String("{}\n".length));
});

Deno.test("OPTIONS has a Content-Length of 0", async () => {
  const send = serve(succeed);

  const response = await send(new Request("http://a/open", { method: "OPTIONS" }));

  assertEquals(response.headers.get("content-length"), "0");
});

const echo: Handle = ({ query, body }) => jsonResponse({ q: query.get("q"), body });

Deno.test("a route receives the decoded query", async () => {
  const send = serve(echo);

  const response = await send(get("/a?q=%C3%BC&q=2"));

  assertEquals(await response.json(), { q: "ü", body: "" });
});

Deno.test("a route receives the body", async () => {
  const send = serve(echo);

  const response = await send(post("{}"));

  assertEquals(await response.json(), { q: null, body: "{}" });
});

Deno.test("every request is observed once, with its method, status and time", async () => {
  const observed: unknown[] = [];
  let started = 0;
  let nowMs = 0;
  const send = serve(() => jsonResponse({}, 201), {
    // Each reading of the clock is 5 ms after the previous one.
    nowMs: () => nowMs += 5,
    onRequest: () => started += 1,
    onResponse: ({ method }, status, tookMs) => observed.push({ method, status, tookMs }),
  });

  await send(get());
  await send(get("/b"));
  await send(post(OVERSIZED_BODY));

  assertEquals(started, 3);
  assertEquals(observed, [
    { method: "GET", status: 201, tookMs: 5 },
    { method: "GET", status: 404, tookMs: 5 },
    { method: "POST", status: 413, tookMs: 5 },
  ]);
});

// Limits for each caller

interface HoldingServer {
  readonly send: Send;
  /** Sends concurrent requests of `READER`, and resolves to their statuses. */
  read(count: number): Promise<number[]>;
  startedReads(): number;
  release(): void;
}

/** Serves remote callers, and holds the requests of `READER` until `release()` is called. */
function serveHoldingReader({ responseBytes }: { responseBytes: number }): HoldingServer {
  const released = Promise.withResolvers<void>();
  let started = 0;
  const handle: Handle = async ({ identity }) => {
    if (identity.permission !== "read") return jsonResponse({});
    started += 1;
    await released.promise;
    return jsonResponse({});
  };
  const send = serve(handle, { from: REMOTE, responseBytes });

  return {
    send,
    release: released.resolve,
    startedReads: () => started,
    read: (count: number) =>
      Promise.all(Array.from({ length: count }, async () => (await send(get("/a", bearer(READER)))).status)),
  };
}

Deno.test("a caller with too many concurrent requests gets 429", async (t) => {
  const { send, read, release } = serveHoldingReader({ responseBytes: 0 });
  const held = read(MAX_CALLER_REQUESTS);

  const response = await send(get("/a", bearer(READER)));
  release();
  await held;

  assertEquals(response.status, 429);
  assertEquals(response.headers.get("retry-after"), "1");
  const { detail } = await response.json();
  assertStringIncludes(detail, `${MAX_CALLER_REQUESTS} requests from token reader are already in progress`);
  await assertWording(t, detail);
});

Deno.test("a caller at its limit does not hold up other callers or health checks", async () => {
  const { send, read, release } = serveHoldingReader({ responseBytes: 0 });
  const held = read(MAX_CALLER_REQUESTS + 1);

  const otherCaller = await send(get("/a", bearer(ADMIN)));
  const healthCheck = await send(get("/open"));
  release();
  await held;

  assertEquals(otherCaller.status, 200);
  assertEquals(healthCheck.status, 200);
});

Deno.test("a caller that was refused is served again once its requests have ended", async () => {
  const { read, release } = serveHoldingReader({ responseBytes: 0 });
  const held = read(MAX_CALLER_REQUESTS);
  assertEquals(await read(1), [429]);

  release();

  assertEquals(new Set(await held), new Set([200]));
  assertEquals(await read(1), [200]);
});

Deno.test("only as many of a caller's large reads run at once as fit its memory limit", async () => {
  // A response is charged `RESPONSE_COPIES` times: as text, as bytes, and encrypted.
  const halfOfLimit = MAX_CALLER_BYTES / RESPONSE_COPIES / 2;
  const { send, read, release, startedReads } = serveHoldingReader({ responseBytes: halfOfLimit });

  const statuses = read(5);
  // By the time that a later request has been served, every read that may start has done so.
  await send(get("/a", bearer(ADMIN)));
  const startedAtOnce = startedReads();
  release();

  assertEquals(startedAtOnce, 2);
  assertEquals(await statuses, [200, 200, 200, 200, 200]);
});

Deno.test("a caller's next request waits until its large response has been sent", async () => {
  // Each response adds the function that marks it as sent.
  const unsent: (() => void)[] = [];
  const from: RequestSource = { ...REMOTE, onSent: (markAsSent) => unsent.push(markAsSent) };
  const send = serve(() => jsonResponse("x".repeat(MAX_CALLER_BYTES)), { from });
  await send(get("/a", bearer(READER)));
  const [markFirstAsSent] = unsent;

  const second = send(get("/a", bearer(READER)));
  await send(get("/a", bearer(ADMIN)));
  assertEquals(unsent.length, 2, "only the reader's first response and the administrator's exist");
  markFirstAsSent?.();

  assertEquals((await second).status, 200);
});

// Auditing

/** Sends one request, and returns what the audit trail is told about it. */
async function auditOf(
  request: Request,
  { handle = succeed, ...setup }: Setup & { handle?: Handle } = {},
): Promise<AuditedCall[]> {
  const calls: AuditedCall[] = [];
  const audit = { isEnabled: () => true, record: (call: AuditedCall) => void calls.push(call) };
  await serve(handle, { ...setup, audit })(request);
  return calls;
}

/** Asserts that there is one call, and that it has the expected fields. */
function assertAuditedOnce(calls: AuditedCall[], expected: Partial<AuditedCall>): void {
  assertEquals(calls.length, 1);
  assertEquals<unknown>(calls[0], { ...calls[0], ...expected });
}

Deno.test("a read is not audited if it succeeds or its path is unknown", async () => {
  assertEquals(await auditOf(get("/a", bearer(READER)), { from: REMOTE }), []);
  assertEquals(await auditOf(get("/open"), { from: REMOTE }), []);
  assertEquals(await auditOf(get("/nowhere"), { from: REMOTE }), []);
});

Deno.test("a read without a token is audited", async () => {
  const calls = await auditOf(get(), { from: REMOTE });

  assertAuditedOnce(calls, {
    caller: "nobody",
    from: REMOTE.host,
    call: "GET /a",
    request: "",
    outcome: "unauthorized",
  });
});

const LOCAL_CHANGE = { caller: "local operator", from: "unix socket", call: "POST /a" } as const;
const REMOTE_CHANGE = { from: REMOTE.host, call: "POST /a" };

Deno.test("a change over the Unix socket is audited", async () => {
  const calls = await auditOf(post("{}"));

  assertAuditedOnce(calls, { ...LOCAL_CHANGE, request: "{}", outcome: "done" });
});

Deno.test("a failed change is audited with its error code", async () => {
  const calls = await auditOf(post("[]"), { handle: failWith(new Problem("conflict", "Not now")) });

  assertAuditedOnce(calls, { ...LOCAL_CHANGE, request: "[]", outcome: "conflict" });
});

Deno.test("a change with a token is audited with its caller and request ID, but not its query", async () => {
  const calls = await auditOf(post("{}", { ...bearer(ADMIN), "x-request-id": "id" }, "/a?x=1"), { from: REMOTE });

  assertAuditedOnce(calls, {
    ...REMOTE_CHANGE,
    caller: "token admin",
    request: "{}",
    outcome: "done",
    requestId: "id",
  });
});

Deno.test("a change without the permission is audited without its body", async () => {
  const calls = await auditOf(post("{}", bearer(READER), "/a?x=1"), { from: REMOTE });

  assertAuditedOnce(calls, { ...REMOTE_CHANGE, caller: "token reader", request: "", outcome: "forbidden" });
});

Deno.test("a change with an unknown token is audited without its body", async () => {
  const calls = await auditOf(post("{}", bearer("x".repeat(20)), "/a?x=1"), { from: REMOTE });

  assertAuditedOnce(calls, { ...REMOTE_CHANGE, caller: "nobody", request: "", outcome: "unauthorized" });
});

// Deadlines

const EXPIRED_TIMEOUT = { "x-pgraft-timeout-ms": "0" };

Deno.test("an expired client timeout keeps a change from its route", async () => {
  let wasCalled = false;
  const send = serve(() => {
    wasCalled = true;
    return jsonResponse({});
  });

  const response = await send(new Request("http://a/a", { method: "POST", headers: EXPIRED_TIMEOUT }));

  const detail = await assertProblem(response, { status: 503, code: "no_quorum" });
  assertMatch(detail, SERVE.requestHadNoEffect);
  assertEquals(wasCalled, false);
});

Deno.test("an expired client timeout does not stop a read", async () => {
  const send = serve(succeed);

  const response = await send(get("/a", EXPIRED_TIMEOUT));

  assertEquals(response.status, 200);
});

Deno.test("a failure after a committed step is reported as an unknown outcome", async (t) => {
  const send = serve(({ deadline }) => {
    deadline.markCommitted();
    return Promise.reject(new RaftError("no_quorum", "Nothing happened"));
  });

  const response = await send(post("{}"));

  const detail = await assertProblem(response, OUTCOME_UNKNOWN);
  assertStringIncludes(detail, "Only the first step of the change was committed");
  await assertWording(t, detail);
});
