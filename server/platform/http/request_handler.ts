/**
 * The pipeline that every API request passes through, over TCP or the Unix socket: routing, authentication, quotas, the
 * route's handler, error responses, metrics and the audit trail.
 *
 * @module
 */
import { Deadlines, messageOf, randomId, systemClock } from "../../../base/mod.ts";
import { RaftError, type RaftErrorCode } from "../../../raft/mod.ts";
import { type AccessRules, authenticate, authorize, isStatusRoute, type RequestSource } from "./access.ts";
import type { AuditedCall, AuditLog } from "./audit.ts";
import {
  type CallDeadline,
  clientTimeoutOf,
  createCallDeadline,
  NO_CALL_DEADLINE,
  problemOfCall,
  requireTimeLeft,
} from "./call_deadline.ts";
import { ASSUMED_BYTES, CallerLoad, COPIES, type OpenRequest } from "./caller_load.ts";
import { NAMES_HEADER } from "./contract.ts";
import { type CallerIdentity, hasPermission, revokedProblem } from "./permissions.ts";
import { Problem, PROBLEM_STATUS, type ProblemCode } from "./problem.ts";
import { whyRouteRemoved } from "./removed_routes.ts";
import { readBodyText } from "./request_body.ts";
import {
  isMutatingRoute,
  jsonResponse,
  type Route,
  type RouteCall,
  type RouteRequest,
  toHttpResponse,
} from "./route.ts";
import { type RouteMatch, RouteTable } from "./route_table.ts";

/** The shared empty query. It must not be modified. */
const NO_QUERY = new URLSearchParams();
/** On an authenticated connection, a larger response of a public route counts against the caller's quota. */
const SMALL_RESPONSE_CHARS = 4096;
/** The time limit for receiving a whole body. */
const BODY_TIMEOUT_MS = 30_000;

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

export interface RequestHandlerOptions {
  readonly routes: readonly Route[];
  readonly rules: AccessRules;
  /** The largest body. */
  readonly maxBodyBytes: number;
  /** Returns a leader's API address, if known. */
  readonly apiOf: (id: number) => string;
  /** The names of the present and former members, by ID. */
  readonly names?: () => ReadonlyMap<number, string | undefined>;
  /** Called when a request starts. */
  readonly begin: () => void;
  /** Called when a request has been answered. */
  readonly observe: (route: Route | null, request: RouteRequest, status: number, tookMs: number) => void;
  /** Records changes, refusals, and reads that need the permission `administer`. */
  readonly audit: AuditLog;
  /** Called for unexpected errors. */
  readonly onError: (error: unknown, requestId: string) => void;
  readonly nowMs: () => number;
}

/**
 * A request in the pipeline. The mutable fields are set as it advances, so that they are known after a failure too.
 */
interface RequestContext {
  readonly request: RouteRequest;
  readonly source: RequestSource;
  readonly requestId: string;
  readonly startedAtMs: number;
  readonly path: string;
  readonly query: URLSearchParams;
  /** The client's address. */
  readonly from: string;
  readonly isChange: boolean;
  /** Null until the caller is authenticated. */
  identity: CallerIdentity | null;
  deadline: CallDeadline;
  body: string;
  /** The request's share of its caller's quota; null if it has none. */
  open: OpenRequest | null;
}

type Outcome = "done" | ProblemCode;

/** Authenticates, routes and audits the requests of all ports and sockets of a node's API. */
export class RequestHandler {
  readonly #options: RequestHandlerOptions;
  readonly #table: RouteTable;
  readonly #bodyDeadlines = new Deadlines(systemClock(), BODY_TIMEOUT_MS);
  readonly #idPrefix = randomId();
  /** The callers that have open requests. The routes that need no token are bounded by the listener. */
  readonly #loads = new Map<string, CallerLoad>();
  #lastId = 0;
  #active = 0;
  /** Set once the node is stopping. */
  #drained: PromiseWithResolvers<void> | null = null;

  constructor(options: RequestHandlerOptions) {
    this.#options = options;
    this.#table = new RouteTable(options.routes);
  }

  /** Responds to one request. An error of a check or a handler becomes a problem response. */
  async handle(request: RouteRequest, source: RequestSource): Promise<Response> {
    const { nowMs, begin, observe } = this.#options;
    const startedAtMs = nowMs();
    const { method } = request;
    const { path, search } = splitUrl(request.url);
    const match = this.#table.find(method, path);
    const route = match.kind === "route" ? match.route : null;
    const context: RequestContext = {
      request,
      source,
      requestId: this.#idOf(request),
      startedAtMs,
      path,
      query: search === "" ? NO_QUERY : new URLSearchParams(search),
      from: source.kind === "tcp" ? source.host : "unix socket",
      isChange: route !== null && isMutatingRoute(route),
      identity: null,
      deadline: NO_CALL_DEADLINE,
      body: "",
      open: null,
    };

    let outcome: Outcome = "done";
    let response: Response;
    this.#active += 1;
    begin();
    try {
      if (match.kind !== "route") throw noRouteProblem(match, method, path);
      response = await this.#run(context, match.route, match.params);
    } catch (error) {
      const problem = problemOfCall(problemOf(error, context.isChange), context.deadline);
      outcome = problem.code;
      if (outcome === "internal") this.#options.onError(error, context.requestId);
      response = this.#problemResponse(problem, path, context.requestId);
    } finally {
      this.#active -= 1;
      if (this.#active === 0) this.#drained?.resolve();
    }

    holdUntilSent(context, response);
    if (!route?.isForKeys) this.#addMemberNames(context, response);
    const tookMs = nowMs() - startedAtMs;
    observe(route, request, response.status, tookMs);
    if (route) this.#audit(context, route, outcome, tookMs);

    if (method === "HEAD" || method === "OPTIONS") return await withoutBody(response, method);
    return response;
  }

  /** Serves only unauthenticated routes from now on. Resolves when no request is in flight. */
  drain(): Promise<void> {
    this.#drained = Promise.withResolvers();
    if (this.#active === 0) this.#drained.resolve();
    return this.#drained.promise;
  }

  /** Cancels the timer of the bodies' deadlines. */
  close(): void {
    this.#bodyDeadlines.stop();
  }

  /** Admits a request, and runs its route. */
  async #run(context: RequestContext, route: Route, params: RouteCall["params"]): Promise<Response> {
    const { request, source, requestId, query, from, isChange } = context;
    const { rules, maxBodyBytes } = this.#options;
    const isPublic = route.access === "open";
    if (!isPublic && this.#drained) throw new Problem("stopping", "The node is stopping; ask another one");

    context.identity = authenticate(rules, route, request, source);
    authorize(context.identity, route);
    const { caller, named, isReplaced } = context.identity;
    if (isChange) context.deadline = this.#deadlineOf(context, route, context.identity);

    // A public route gets no body: an unauthenticated client must not hold memory by sending one slowly.
    if (!isPublic) {
      const hasBody = route.method !== "GET" && route.method !== "DELETE";
      const bodyBytes = hasBody ? expectedBodyBytes(request, maxBodyBytes) : 0;
      context.open = this.#loadOf(caller).open(route);
      await context.open.reserve(expectedResponseBytes(route), bodyBytes);
      if (hasBody) context.body = await readBodyText(request, maxBodyBytes, this.#bodyDeadlines);
    }

    // A named token may have been revoked meanwhile, or by an entry that this node has not applied yet.
    if (named) {
      const right = await named.check(isStatusRoute(route), context.deadline);
      context.identity = { ...context.identity, right };
    }

    const { identity, deadline, body, open } = context;
    requireTimeLeft(deadline);
    const result = await route.handle({ request, params, query, body, requestId, identity, from, deadline, open });

    // Withhold what a read found if its token was revoked while it waited. A change is exempt, because it may have
    // revoked its own token. A stream is checked before each chunk.
    const isValid = (): boolean => named?.isValid() ?? !isReplaced?.();
    const isPlainRead = !isChange && !result.stream && request.method !== "DELETE";
    if (isPlainRead && !isValid()) throw revokedProblem();

    // The listener limits the memory of unauthenticated connections only, so on others the caller's quota must.
    const isLargePublic = isPublic && result.text.length > SMALL_RESPONSE_CHARS;
    const connectionOwner = isLargePublic && source.kind === "tcp" ? source.trusted?.() : null;
    if (connectionOwner) {
      context.open = this.#loadOf(connectionOwner).open(route);
      await context.open.reserve(0, result.text.length);
    }

    if (!result.stream || !context.open) return toHttpResponse(result, requestId);
    return toHttpResponse({ ...result, stream: context.open.follow(result.stream, isValid) }, requestId);
  }

  #deadlineOf({ request, startedAtMs }: RequestContext, route: Route, identity: CallerIdentity): CallDeadline {
    return createCallDeadline({
      nowMs: this.#options.nowMs,
      endMs: startedAtMs + clientTimeoutOf(request),
      // Data writes arrive by the thousand per second and start at once, so skip the cost of the signal.
      signal: route.isData ? null : request.signal,
      id: idempotencyKeyOf(request, identity),
      named: identity.named,
    });
  }

  #addMemberNames({ request, identity }: RequestContext, response: Response): void {
    if (!identity || !hasPermission(identity, "read") || !request.headers.has(NAMES_HEADER)) return;
    const names = this.#options.names?.() ?? [];
    response.headers.set(NAMES_HEADER, JSON.stringify([...names]));
  }

  /** Records changes, denials, and the reads that need the permission `administer`. */
  #audit(context: RequestContext, route: Route, outcome: Outcome, tookMs: number): void {
    const { audit } = this.#options;
    const { request, requestId, identity, from, path, query, body, isChange } = context;
    const isDenied = outcome === "unauthorized" || outcome === "forbidden";
    if (!isChange && !isDenied && route.access !== "administer") return;

    // Data writes are frequent, so build the record only if it may be logged.
    const kind = auditKindOf(route);
    if (outcome === "done" && !audit.isEnabled(kind)) return;
    audit.record({
      kind,
      caller: identity?.caller ?? "nobody",
      from,
      route: route.path,
      call: `${request.method} ${path}`,
      request: body,
      isDryRun: route.isDryRun?.(body, query) ?? false,
      outcome,
      tookMs,
      requestId,
    });
  }

  #loadOf(caller: string): CallerLoad {
    const load = this.#loads.get(caller) ?? new CallerLoad(caller, () => this.#loads.delete(caller));
    this.#loads.set(caller, load);
    return load;
  }

  #idOf({ headers }: RouteRequest): string {
    const clientId = headers.get("x-request-id");
    if (clientId !== null && /^[\w.-]{1,64}$/.test(clientId)) return clientId;
    this.#lastId += 1;
    return `${this.#idPrefix}-${this.#lastId.toString(36)}`;
  }

  /** Formats a problem as RFC 9457 specifies. */
  #problemResponse(
    { code, message, options: { leader, extra, headers } }: Pick<Problem, "code" | "message" | "options">,
    path: string,
    requestId: string,
  ): Response {
    const [status, title] = PROBLEM_STATUS[code];
    const body: Record<string, unknown> = {
      type: "about:blank",
      title,
      status,
      code,
      detail: message,
      request_id: requestId,
    };

    if (leader) body.leader = { id: leader.id, api: this.#options.apiOf(leader.id) };
    Object.assign(body, extra);
    // ramd's clients read the text of an error from this field.
    if (path.startsWith("/api/v1/")) body.error = message;
    const response = { ...jsonResponse(body, status), contentType: "application/problem+json" };
    return toHttpResponse(headers ? { ...response, headers } : response, requestId);
  }
}

function auditKindOf(route: Route): AuditedCall["kind"] {
  if (!isMutatingRoute(route) && !route.isSecret) return "read";
  return route.isData ? "data" : "control";
}

/** A body without a declared length is assumed to have the maximum. */
function expectedBodyBytes({ headers }: RouteRequest, maxBytes: number): number {
  const declared = Number(headers.get("content-length") ?? maxBytes);
  return Number.isNaN(declared) ? 0 : Math.min(declared, maxBytes);
}

function expectedResponseBytes(route: Route): number {
  if (route.responseBytes !== undefined) return COPIES * route.responseBytes;
  return isMutatingRoute(route) ? ASSUMED_BYTES.change : ASSUMED_BYTES.read;
}

/** Counts a response against its caller's quota until it is sent, so that a slow reader delays only itself. */
function holdUntilSent({ open, source }: RequestContext, response: Response): void {
  if (open === null) return;
  const length = response.headers.get("content-length");
  open.respond(COPIES * Number(length));
  if (source.kind === "tcp" && source.onSent) return source.onSent(open.close);
  // The Unix socket does not report when a response is sent. A stream closes its request when it ends.
  if (length !== null) open.close();
}

async function withoutBody(response: Response, method: "HEAD" | "OPTIONS"): Promise<Response> {
  await response.body?.cancel();
  // Only the response to HEAD may announce a body that it does not send.
  if (method === "OPTIONS") response.headers.set("content-length", "0");
  return new Response(null, { status: response.status, headers: response.headers });
}

/** An absolute URL's path and query, without the cost of parsing all of it. */
function splitUrl(url: string): { path: string; search: string } {
  const start = url.indexOf("/", url.indexOf("//") + 2);
  if (start < 0) return { path: "/", search: "" };
  const queryStart = url.indexOf("?", start);
  return queryStart < 0
    ? { path: url.slice(start), search: "" }
    : { path: url.slice(start, queryStart), search: url.slice(queryStart + 1) };
}

function noRouteProblem(match: RouteMatch, method: string, path: string): Problem {
  const removed = whyRouteRemoved(method, path);
  if (removed) return new Problem("not_found", removed);
  if (match.kind !== "other_methods") return new Problem("not_found", "Endpoint not found; see docs/reference/api.md");
  const allow = match.allow.join(", ");
  return new Problem("method_not_allowed", `The route does not support ${method}; allowed: ${allow}`, {
    headers: { allow },
  });
}

function idempotencyKeyOf({ headers }: RouteRequest, { right, caller }: CallerIdentity): string | null {
  const id = headers.get("idempotency-key");
  if (id === null) return null;
  if (!/^[\x21-\x7e]{1,128}$/.test(id)) {
    throw new Problem("bad_request", "Idempotency-Key must be 1 to 128 visible ASCII characters");
  }
  // Scoped by caller, so that an application can't take the idempotency key of an operator's change.
  return right === "keys" ? `${caller} ${id}` : id;
}

/** Converts an error to the problem that the client receives. */
export function problemOf(error: unknown, isChange: boolean): Problem {
  if (error instanceof Problem) return error;
  if (!(error instanceof RaftError)) {
    return new Problem("internal", `The node failed on this request: ${messageOf(error)}`, { cause: error });
  }
  const mapped = RAFT_PROBLEMS[error.code];
  // A change that was in progress when the node ended may have been committed.
  const code = mapped === "stopping" && isChange ? "outcome_unknown" : mapped;
  return new Problem(code, error.message, { leader: error.leader, cause: error });
}
