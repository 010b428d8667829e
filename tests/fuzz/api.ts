import { present, type Random, randomBelow, systemClock } from "../../base/mod.ts";
import { HTTP_LISTENER_LIMITS } from "../../server/platform/http/connection_table.ts";
import type { JsonSchema } from "../../server/platform/http/contract.ts";
import { listenHttp1 } from "../../server/platform/http/http1.ts";
import { jsonSchemaOf } from "../../server/platform/http/openapi.ts";
import { RequestHandler, type RequestHandlerOptions } from "../../server/platform/http/request_handler.ts";
import type { Route, RouteRequest } from "../../server/platform/http/route.ts";
import { RouteTable } from "../../server/platform/http/route_table.ts";
import { AuditTrail } from "../../server/platform/http/audit.ts";
import { schemaViolations } from "../kits/server/api/schema_kit.ts";
import { fuzzInputOf, parseFuzzRequest, readFuzzResponse, requestOf, sendFuzzRequest } from "./http.ts";
import { FUZZ_ENTRY_BYTES, openMemoryNode } from "./memory_node.ts";
import { draw, jsonOf, mutateValue, oddText, oneIn } from "./mutate.ts";
import { type Bytes, type FuzzTarget, fuzzVector, inTime, maxResponseBytesFor, must, untilTarget } from "./target.ts";

const HOST = "127.0.0.1";
/** A remote address, which the API does not trust. */
const ELSEWHERE = "192.0.2.1";
const MAX_ANSWER_BYTES = 5_000_000;
/** The caller aborts its request after this time. */
const ABORT_AFTER_MS = 20;

/** The kinds of caller, by permission. */
type Caller = "admin" | "reader" | "unauthenticated";

const TOKENS: Readonly<Record<Caller, string>> = {
  admin: "may-do-all",
  reader: "may-read",
  unauthenticated: "has-guessed",
};

/** Returns the authentication rules. */
function rulesOf(): RequestHandlerOptions["rules"] {
  return {
    identify: (token) =>
      token === TOKENS.admin
        ? { caller: "token admin", permission: "administer" }
        : token === TOKENS.reader
        ? { caller: "token reader", permission: "read" }
        : null,
    authenticationHint: "ask for a token",
  };
}

/** Returns a caller's authorization header. */
function credentials(caller: Caller): readonly [name: string, value: string] {
  return ["authorization", `Bearer ${TOKENS[caller]}`];
}

/** Generates a value that is valid, or nearly valid, for a schema. */
function valueOf(random: Random, schema: JsonSchema): unknown {
  const { type, anyOf, items, properties } = schema;
  if ("const" in schema) return schema.const;
  if (Array.isArray(schema.enum)) return draw(random, schema.enum);
  if (Array.isArray(anyOf)) return valueOf(random, draw(random, anyOf) ?? {});
  if (schema.contentEncoding === "base64") return btoa(textOf(random));
  switch (type) {
    case "string":
      return schema.format === "int64" ? `${number(random)}` : textOf(random);
    case "integer":
    case "number":
      return number(random);
    case "boolean":
      return oneIn(random, 2);
    case "null":
      return null;
    case "array":
      return Array.from({ length: randomBelow(random, 4) }, () => valueOf(random, items as JsonSchema ?? {}));
    case "object": {
      const required = Array.isArray(schema.required) ? schema.required : [];
      const fields = Object.entries(properties ?? {}).filter(([name]) => required.includes(name) || oneIn(random, 2));
      return Object.fromEntries(fields.map(([name, one]) => [name, valueOf(random, one)]));
    }
    default:
      return textOf(random);
  }
}

function textOf(random: Random): string {
  return draw(random, ["a", "b", "a/b", "k", "1", "60", "127.0.0.1:9"]);
}

function number(random: Random): number {
  return randomBelow(random, oneIn(random, 4) ? 1000 : 5);
}

/** Generates a request from a route's schemas, then mutates it. */
function ask(random: Random, routes: readonly Route[], caller: Caller): Bytes {
  const route = present(draw(random, routes), "a route");
  const { params = {}, query = {}, body, method } = route;
  const one = (schema: JsonSchema | undefined): string =>
    encodeURIComponent(String(valueOf(random, schema ?? { type: "string" })));
  const path = route.path.replaceAll(/:(\w+)\*?/g, (_, name) => one(params[name]?.schema));
  const asked = Object.entries(query).filter(([, { required }]) => required || oneIn(random, 3)).map((
    [name, { schema }],
  ) => `${name}=${one(schema)}`);
  const value = body ? valueOf(random, jsonSchemaOf(body)) : {};
  const said = oneIn(random, 2) ? value : mutateValue(random, value);
  const hasBody = method !== "GET" && method !== "DELETE";
  return fuzzInputOf(random, {
    method,
    target: asked.length === 0 ? path : `${path}?${asked.join("&")}`,
    headers: [
      ["host", `${HOST}:7401`],
      ["content-type", "application/json"],
      credentials(caller),
      ...oneIn(random, 20) ? [["idempotency-key", oddText(random)] as const] : [],
    ],
    body: hasBody ? jsonOf(random, said) : new Uint8Array(),
  });
}

/** The in-process request handler and its internal errors. */
interface Served {
  readonly table: RouteTable;
  readonly handler: (request: RouteRequest) => Promise<Response>;
  readonly failures: string[];
}

function serve(routes: readonly Route[], stack: AsyncDisposableStack): Served {
  const failures: string[] = [];
  const handler = new RequestHandler({
    routes,
    rules: rulesOf(),
    maxBodyBytes: 2 * FUZZ_ENTRY_BYTES,
    apiOf: () => "",
    onRequest: () => {},
    onResponse: () => {},
    audit: new AuditTrail("off"),
    onError: (error) => void failures.push(error instanceof Error ? `${error.cause ?? error.stack}` : String(error)),
    nowMs: () => performance.now(),
  });
  stack.defer(() => handler.close());
  const fromElsewhere: Served["handler"] = (request) => handler.handle(request, { kind: "tcp", host: ELSEWHERE });
  return { table: new RouteTable(routes), handler: fromElsewhere, failures };
}

/** Checks a response against its route's schema and the caller's authentication. */
function checkAnswer(
  { table }: Served,
  { method, url, headers }: Request,
  { status, headers: answered }: Response,
  text: string,
): void {
  // Use the raw path: `URL` would cut it off at a `#`.
  const [path = ""] = url.slice(url.indexOf("/", url.indexOf("//") + 2)).split("?");
  const match = table.find(method, path);
  const route = match.kind === "route" ? match.route : null;
  const type = answered.get("content-type") ?? "";
  const isBodiless = method === "HEAD" || method === "OPTIONS";
  if (status >= 400) {
    if (isBodiless || type === "application/json") return;
    const said = JSON.parse(text);
    must(said.status === status, `${status} is answered with ${text}`);
    return;
  }
  must(route !== null, `${method} ${path} is answered, and there is none`);
  const isKnown = [TOKENS.admin, TOKENS.reader].some((token) => headers.get("authorization")?.includes(token));
  must(isKnown || route.access === "open", `${path} is answered to an unauthenticated client`);
  const schema = route.answers?.[status]?.schema;
  if (!schema || isBodiless || !type.includes("json")) return;
  const wrong = schemaViolations(jsonSchemaOf(schema), JSON.parse(text.split("\n")[0] ?? ""));
  must(wrong.length === 0, `${method} ${path}: ${wrong.join("; ")}`);
}

async function take(served: Served, input: Bytes): Promise<void> {
  const parsed = parseFuzzRequest(input);
  const abort = new AbortController();
  const request = parsed && requestOf(parsed, abort.signal);
  if (!request) return;
  const timer = setTimeout(() => abort.abort(), ABORT_AFTER_MS);
  const { method, url } = request;
  try {
    const response = await inTime(`${method} ${url}`, served.handler(request));
    const type = response.headers.get("content-type") ?? "";
    const isStream = type === "text/event-stream" || response.headers.has("x-accel-buffering");
    const reading = readFuzzResponse(response, maxResponseBytesFor(MAX_ANSWER_BYTES, input), isStream);
    const text = await inTime(`the rest of ${method} ${url}`, reading);
    const failure = served.failures.shift();
    must(failure === undefined, `${method} ${url} fails: ${failure}`);
    if (!isStream) checkAnswer(served, request, response, text);
  } finally {
    clearTimeout(timer);
    abort.abort();
  }
}

/** Writes a key and reads it back with valid requests. */
async function askProperly(port: number): Promise<void> {
  using client = Deno.createHttpClient({});
  const url = `http://${HOST}:${port}/v1/kv/well`;
  const value = crypto.randomUUID();
  const headers = new Headers([credentials("admin") as [string, string], ["content-type", "application/json"]]);
  const body = JSON.stringify({ value });
  const put = await inTime("the answer to a put", fetch(url, { client, method: "PUT", headers, body }));
  const said = await put.text();
  must(put.ok, `A put is answered with ${said}`);
  const got = await inTime("a key", fetch(url, { client, headers }));
  const read = await got.json();
  must(read.value === value, `${value} was put, and ${read.value} is there`);
}

/** The API target: mutated requests for every route, from callers with and without rights. */
export async function openApi(): Promise<FuzzTarget> {
  await using stack = new AsyncDisposableStack();
  const node = stack.use(await openMemoryNode());
  const { routes } = node;
  const served = serve(routes, stack);
  const front = await listenHttp1({
    where: { host: HOST, port: 0 },
    handler: served.handler,
    limits: HTTP_LISTENER_LIMITS,
    clock: systemClock(),
  });
  stack.defer(() => front.close());
  const ending = stack.move();
  const { port } = front.address;
  const by = (caller: Caller) => (random: Random): Bytes => ask(random, routes, caller);
  const inProcess = (input: Bytes): Promise<void> => take(served, input);
  return {
    ways: [
      fuzzVector("requests of an administrator", 40, { make: by("admin"), take: inProcess, mayChange: true }),
      fuzzVector("requests of a reader", 20, { make: by("reader"), take: inProcess }),
      fuzzVector("requests of an unauthenticated client", 20, { make: by("unauthenticated"), take: inProcess }),
      fuzzVector("unauthenticated connections", 3, {
        make: by("unauthenticated"),
        take: (input) => sendFuzzRequest(port, input, MAX_ANSWER_BYTES),
      }),
    ],
    state: node.state,
    examine: async () => {
      await askProperly(port);
      await untilTarget(
        "nobody is left",
        () => node.context.hub.list().length === 0 && front.stats().connections === 0,
      );
    },
    [Symbol.asyncDispose]: () => ending.disposeAsync(),
  };
}
