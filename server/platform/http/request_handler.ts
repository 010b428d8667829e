import { type Deadlines, isObject, messageOf } from "../../../base/mod.ts";
import {
  type LeaderHint,
  RaftError,
  type RaftErrorCode,
} from "../../../raft/mod.ts";
import type { AuditLog } from "../observe/audit.ts";
import {
  type AccessRules,
  authenticate,
  authorize,
  type RequestSource,
} from "./access.ts";
import {
  type CallDeadline,
  type CallerIdentity,
  clientTimeoutOf,
  createCallDeadline,
  idempotencyKeyOf,
  NO_CALL_DEADLINE,
  Problem,
  type ProblemCode,
  problemOfCall,
  problemResponse,
  requireTimeLeft,
} from "./problem.ts";
import {
  type HttpRouteTable,
  isMutatingRoute,
  type Route,
  type RouteMatch,
  type RouteRequest,
  toHttpResponse,
} from "./route.ts";

/** The shared empty query. It must not be modified. */
const NO_QUERY = new URLSearchParams();
/** The time limit for receiving a whole body. */
export const BODY_TIMEOUT_MS = 30_000;
/** How long a browser may remember that it may call a path. */
const PREFLIGHT_SECONDS = 600;

/** The options of {@linkcode createRequestHandler}. */
export interface RequestHandlerOptions {
  readonly table: HttpRouteTable;
  readonly rules: AccessRules;
  /** The largest body. */
  readonly maxBodyBytes: number;
  /** The deadlines for receiving bodies. */
  readonly bodies: Deadlines;
  /** How many requests are served at once; more are refused as busy. */
  readonly maxRequests: number;
  /** Whether the node is stopping. It then serves only unauthenticated routes. */
  readonly isStopping: () => boolean;
  /** Returns a leader's API address, if known. */
  readonly apiOf: (id: number) => string;
  /** Called when a request starts. */
  readonly begin: (route: Route | null) => void;
  /** Called when a request has been answered. */
  readonly observe: (
    route: Route | null,
    request: RouteRequest,
    status: number,
    tookMs: number,
  ) => void;
  /** Records changes, refusals, and reads that need the right to administer. */
  readonly audit: AuditLog;
  /** Called for unexpected errors. */
  readonly onError: (error: unknown, requestId: string) => void;
  readonly nowMs: () => number;
}

/** Counts the active requests, and generates IDs for requests that have none. */
interface Dispatcher extends RequestHandlerOptions {
  readonly prefix: string;
  active: number;
  made: number;
}

/** Handles a request from TCP or the Unix socket. */
export type RequestHandler = (
  request: RouteRequest,
  from: RequestSource,
) => Promise<Response>;

/**
 * Creates the request handler for a route table.
 *
 * @param options Routes, rules and bounds.
 * @returns The handler, for every port and socket of the node's API.
 */
export function createRequestHandler(
  options: RequestHandlerOptions,
): RequestHandler {
  const prefix = crypto.getRandomValues(new Uint8Array(4)).toHex();
  const dispatcher: Dispatcher = { ...options, prefix, active: 0, made: 0 };
  return (request, from) => dispatch(dispatcher, request, from);
}

async function dispatch(
  dispatcher: Dispatcher,
  request: RouteRequest,
  from: RequestSource,
): Promise<Response> {
  const startedAtMs = dispatcher.nowMs();
  const { path, search } = splitUrl(request.url);
  const match = dispatcher.table.find(request.method, path);
  const requestId = requestIdOf(dispatcher, request);
  const route = match.kind === "route" ? match.route : null;
  const isChange = route !== null && isMutatingRoute(route);
  dispatcher.begin(route);
  dispatcher.active += 1;
  const state: RequestState = {
    startedAtMs,
    identity: null,
    body: "",
    end: NO_CALL_DEADLINE,
  };
  let outcome = "done";
  let response: Response;
  try {
    if (dispatcher.active > dispatcher.maxRequests) throw tooMany(dispatcher);
    response = await runRoute(
      dispatcher,
      match,
      request,
      from,
      search,
      requestId,
      state,
    );
  } catch (error) {
    const problem = problemOfCall(problemOf(error, isChange), state.end);
    outcome = problem.code;
    response = failureResponse(
      dispatcher,
      forPath(path, problem),
      error,
      requestId,
    );
  } finally {
    dispatcher.active -= 1;
  }
  const tookMs = dispatcher.nowMs() - startedAtMs;
  dispatcher.observe(route, request, response.status, tookMs);
  const isDenied = outcome === "unauthorized" || outcome === "forbidden";
  if (route && (isChange || isDenied || route.access === "administer")) {
    const kind = !isChange && !route.isSecret
      ? "read"
      : route.isData
      ? "data"
      : "control";
    // Data writes are frequent, so build the audit record only if it will be logged.
    if (outcome !== "done" || dispatcher.audit.isEnabled(kind)) {
      dispatcher.audit.record({
        kind,
        caller: state.identity?.caller ?? "nobody",
        from: addressOf(from),
        route: route.path,
        call: `${request.method} ${path}`,
        request: state.body,
        isDryRun: route.isDryRun?.(state.body, new URLSearchParams(search)) ??
          false,
        outcome,
        tookMs,
        requestId,
      });
    }
  }
  const hasBody = request.method !== "HEAD" && request.method !== "OPTIONS";
  return hasBody ? response : await withoutBody(response);
}

function addressOf(from: RequestSource): string {
  return from.kind === "tcp" ? from.host : "unix socket";
}

/** The facts collected while a request is handled. */
interface RequestState {
  readonly startedAtMs: number;
  identity: CallerIdentity | null;
  body: string;
  end: CallDeadline;
}

async function runRoute(
  dispatcher: Dispatcher,
  match: RouteMatch,
  request: RouteRequest,
  from: RequestSource,
  search: string,
  requestId: string,
  state: RequestState,
): Promise<Response> {
  if (match.kind === "none") {
    throw new Problem("not_found", "Endpoint not found; see docs/api.md");
  }
  if (match.kind === "other_methods") {
    const allow = match.allow.join(", ");
    const detail =
      `The route does not support ${request.method}; allowed: ${allow}`;
    throw new Problem("method_not_allowed", detail, { headers: { allow } });
  }
  const { route, params } = match;
  if (route.access !== "open" && dispatcher.isStopping()) {
    throw new Problem("stopping", "The node is stopping; ask another one");
  }
  const identity = state.identity = authenticate(
    dispatcher.rules,
    route,
    request,
    from,
  );
  authorize(identity, route);
  const end = deadlineOf(dispatcher, route, request, state);
  state.end = end;
  // A stranger must not hold memory or a slot with a slow body.
  const hasBody = route.access !== "open" &&
    route.method !== "GET" && route.method !== "DELETE";
  const body = hasBody
    ? await readBodyText(request, dispatcher.maxBodyBytes, dispatcher.bodies)
    : "";
  state.body = body;
  requireTimeLeft(end);
  const query = search === "" ? NO_QUERY : new URLSearchParams(search);
  const answer = await route.handle({
    request,
    params,
    query,
    body,
    requestId,
    identity,
    from: addressOf(from),
    end,
  });
  return toHttpResponse(answer, requestId);
}

function deadlineOf(
  { nowMs }: Dispatcher,
  route: Route,
  request: RouteRequest,
  { startedAtMs, identity }: RequestState,
): CallDeadline {
  if (!isMutatingRoute(route)) return NO_CALL_DEADLINE;
  const endMs = startedAtMs + clientTimeoutOf(request);
  // Data writes arrive by the thousand per second and start at once, so skip the cost of the signal.
  const signal = route.isData ? null : request.signal;
  const id = idempotencyKeyOf(request);
  return createCallDeadline({
    nowMs,
    endMs,
    signal,
    // An application must not use up the key of an operator's change.
    id: id !== null && identity?.right === "keys"
      ? `${identity.caller} ${id}`
      : id,
  });
}

/** An absolute URL's path and query, without the cost of parsing all of it. */
function splitUrl(url: string): { path: string; search: string } {
  const start = url.indexOf("/", url.indexOf("//") + 2);
  if (start < 0) return { path: "/", search: "" };
  const mark = url.indexOf("?", start);
  return mark < 0
    ? { path: url.slice(start), search: "" }
    : { path: url.slice(start, mark), search: url.slice(mark + 1) };
}

function requestIdOf(dispatcher: Dispatcher, request: RouteRequest): string {
  const given = request.headers.get("x-request-id");
  if (given !== null && /^[\w.-]{1,64}$/.test(given)) return given;
  dispatcher.made += 1;
  return `${dispatcher.prefix}-${dispatcher.made.toString(36)}`;
}

function tooMany({ maxRequests }: Dispatcher): Problem {
  const detail = `${maxRequests} requests are under way; try again`;
  return new Problem("busy", detail, { headers: { "retry-after": "1" } });
}

/** ramd's clients read the text of an error from the field `error`. */
function forPath(path: string, problem: Problem): Problem {
  if (!path.startsWith("/api/v1/")) return problem;
  const { code, message, options } = problem;
  const extra = { ...options.extra, error: message };
  return new Problem(code, message, { ...options, extra });
}

function failureResponse(
  dispatcher: Dispatcher,
  problem: Problem,
  error: unknown,
  requestId: string,
): Response {
  if (problem.code === "internal") dispatcher.onError(error, requestId);
  return problemResponse(problem, requestId, leaderOf(dispatcher, problem));
}

function leaderOf(
  { apiOf }: Dispatcher,
  { options: { leader } }: Problem,
): { id: number; api: string } | null {
  return leader ? { id: leader.id, api: apiOf(leader.id) } : null;
}

const RAFT_PROBLEMS: Readonly<Record<RaftErrorCode, ProblemCode>> = {
  not_leader: "not_leader",
  no_quorum: "no_quorum",
  busy: "busy",
  too_large: "too_large",
  outcome_unknown: "outcome_unknown",
  stopped: "stopping",
  membership: "conflict",
  apply_failed: "stopping",
  storage_failed: "stopping",
  bad_call: "no_quorum",
};

/**
 * Converts an error to the problem that the client receives.
 *
 * @param error The thrown value.
 * @param changes Whether the failed call was a mutating one.
 */
export function problemOf(error: unknown, changes: boolean): Problem {
  if (error instanceof Problem) return error;
  if (error instanceof RaftError) {
    return problemOfRaft(error, error.leader, changes);
  }
  const detail = `The node failed on this request: ${messageOf(error)}`;
  return new Problem("internal", detail, { cause: error });
}

function problemOfRaft(
  error: RaftError,
  leader: LeaderHint | null,
  changes: boolean,
): Problem {
  const known = RAFT_PROBLEMS[error.code];
  // A change that was under way when the node ended may have been committed.
  const isOpen = known === "stopping" && changes;
  const code = isOpen ? "outcome_unknown" : known;
  return new Problem(code, error.message, { leader, cause: error });
}

/** Drops the body and cancels its stream. */
async function withoutBody(response: Response): Promise<Response> {
  const { status, headers } = response;
  await response.body?.cancel();
  return new Response(null, { status, headers });
}

/**
 * Reads a body as text, up to a limit of size and of time.
 *
 * @param request The request.
 * @param maxBytes The size limit.
 * @param deadlines The time limit.
 * @returns The text.
 * @throws {Problem} If the body exceeds either limit.
 */
export function readBodyText(
  request: RouteRequest,
  maxBytes: number,
  deadlines: Deadlines,
): Promise<string> {
  return new Promise((resolve, reject) => {
    const deadline = deadlines.begin(() =>
      reject(tooSlow(deadlines.timeoutMs))
    );
    read(request, maxBytes).then((text) => {
      deadline.met();
      resolve(text);
    }, (error) => {
      deadline.met();
      reject(error);
    });
  });
}

function read(request: RouteRequest, maxBytes: number): Promise<string> {
  const length = request.headers.get("content-length");
  if (length === null) return readUnsized(request, maxBytes);
  if (Number(length) > maxBytes) return Promise.reject(tooLarge(maxBytes));
  return request.text();
}

/** Reads a body without Content-Length. */
async function readUnsized(
  request: RouteRequest,
  maxBytes: number,
): Promise<string> {
  if (!request.body) return "";
  const decoder = new TextDecoder();
  let text = "";
  let size = 0;
  for await (const chunk of request.body) {
    size += chunk.length;
    if (size > maxBytes) throw tooLarge(maxBytes);
    text += decoder.decode(chunk, { stream: true });
  }
  return text + decoder.decode();
}

function tooSlow(timeoutMs: number): Problem {
  return new Problem(
    "request_timeout",
    `The body did not come within ${timeoutMs} ms; send it without pauses`,
  );
}

function tooLarge(maxBytes: number): Problem {
  return new Problem(
    "too_large",
    `The body exceeds ${maxBytes} bytes; send less, or raise max_entry_size`,
  );
}

/**
 * Parses a JSON object.
 *
 * @param text The body; an empty one counts as `{}`.
 * @throws {Problem} If the body is not a JSON object.
 */
export function parseJsonObject(text: string): Record<string, unknown> {
  if (text === "") return {};
  let value: unknown;
  try {
    value = JSON.parse(text);
  } catch {
    throw new Problem("bad_request", "The body is not JSON");
  }
  if (!isObject(value)) {
    throw new Problem("bad_request", "The body is not a JSON object");
  }
  return value;
}

const PREFLIGHT_HEADERS = {
  "access-control-allow-methods": "GET, POST, PUT, DELETE",
  "access-control-allow-headers":
    "authorization, content-type, x-pgraft-cluster, x-pgraft-timeout-ms",
  "access-control-max-age": String(PREFLIGHT_SECONDS),
};

/**
 * Lets the page of another member call this node, so that it goes on when its own node is gone. It still needs a token.
 *
 * @param handler The handler of all requests.
 * @param isAllowed Whether an origin is a member's.
 */
export function allowMemberOrigins(
  handler: RequestHandler,
  isAllowed: (origin: string) => boolean,
): RequestHandler {
  return async (request, from) => {
    const origin = request.headers.get("origin");
    if (origin === null || !isAllowed(origin)) {
      return await handler(request, from);
    }
    const isPreflight = request.method === "OPTIONS" &&
      request.headers.has("access-control-request-method");
    const response = isPreflight
      ? new Response(null, { status: 204, headers: PREFLIGHT_HEADERS })
      : await handler(request, from);
    response.headers.set("access-control-allow-origin", origin);
    response.headers.append("vary", "origin");
    return response;
  };
}
