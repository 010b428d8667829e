/**
 * The pipeline that every API request passes through, over TCP or the Unix socket: routing, authentication, quotas, the
 * route's handler, error responses, metrics and the audit trail.
 *
 * @module
 */
import { Deadlines, randomId, systemClock } from "../../../base/mod.ts";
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
import { ASSUMED_BYTES, CallerLoad, type OpenRequest, RESPONSE_COPIES } from "./caller_load.ts";
import { NAMES_HEADER } from "./contract.ts";
import { noRouteProblem, problemOf, problemResponse } from "./error_responses.ts";
import { type CallerIdentity, hasPermission, revokedProblem } from "./permissions.ts";
import { Problem, type ProblemCode } from "./problem.ts";
import { readBodyText } from "./request_body.ts";
import { isMutatingRoute, type Route, type RouteCall, type RouteRequest, toHttpResponse } from "./route.ts";
import { RouteTable } from "./route_table.ts";

/** The shared empty query. It must not be modified. */
const NO_QUERY = new URLSearchParams();
/** On an authenticated connection, a larger response of a public route counts against the caller's quota. */
const SMALL_RESPONSE_CHARS = 4096;
/** The time limit for receiving a whole body. */
const BODY_TIMEOUT_MS = 30_000;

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
  readonly onRequest: () => void;
  /** Called when a request has been answered. */
  readonly onResponse: (request: RouteRequest, status: number, tookMs: number) => void;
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
  quota: OpenRequest | null;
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
    const { nowMs, onRequest, onResponse } = this.#options;
    const startedAtMs = nowMs();
    const { method } = request;
    const { path, search } = splitUrl(request.url);
    const match = this.#table.find(method, path);
    const route = match.kind === "route" ? match.route : null;
    const context: RequestContext = {
      request,
      source,
      requestId: this.#requestIdOf(request),
      startedAtMs,
      path,
      query: search === "" ? NO_QUERY : new URLSearchParams(search),
      from: source.kind === "tcp" ? source.host : "unix socket",
      isChange: route !== null && isMutatingRoute(route),
      identity: null,
      deadline: NO_CALL_DEADLINE,
      body: "",
      quota: null,
    };

    let outcome: Outcome = "done";
    let response: Response;
    this.#active += 1;
    onRequest();
    try {
      if (match.kind !== "route") throw noRouteProblem(match, method, path);
      response = await this.#run(context, match.route, match.params);
    } catch (error) {
      const problem = problemOfCall(problemOf(error, context.isChange), context.deadline);
      outcome = problem.code;
      if (outcome === "internal") this.#options.onError(error, context.requestId);
      response = problemResponse(problem, context, this.#options.apiOf);
    } finally {
      this.#active -= 1;
      if (this.#active === 0) this.#drained?.resolve();
    }

    holdUntilSent(context, response);
    if (!route?.isForKeys) this.#addMemberNames(context, response);
    const tookMs = nowMs() - startedAtMs;
    onResponse(request, response.status, tookMs);
    if (route) this.#audit(context, route, outcome, tookMs);

    if (method === "HEAD" || method === "OPTIONS") return await withoutBody(response, method);
    return response;
  }

  /** Serves only unauthenticated routes from now on. Resolves when no request is in flight. Call it only once. */
  drain(): Promise<void> {
    this.#drained = Promise.withResolvers();
    if (this.#active === 0) this.#drained.resolve();
    return this.#drained.promise;
  }

  /** Cancels the timer of the bodies' deadlines. */
  close(): void {
    this.#bodyDeadlines.stop();
  }

  /**
   * Admits a request, and runs its route. The order matters: the caller is authorized before it can occupy memory, that
   * memory is reserved before the body is read, and the token and the deadline are checked after those waits.
   */
  async #run(context: RequestContext, route: Route, params: RouteCall["params"]): Promise<Response> {
    const { request, source, requestId, query, from, isChange } = context;
    const { rules, maxBodyBytes } = this.#options;
    const isPublic = route.access === "open";
    if (!isPublic && this.#drained) throw new Problem("stopping", "The node is stopping; try another node");

    context.identity = authenticate(rules, route, request, source);
    authorize(context.identity, route);
    const { caller, named } = context.identity;
    if (isChange) context.deadline = this.#deadlineOf(context, route, context.identity);

    // A public route gets no body: an unauthenticated client must not hold memory by sending one slowly.
    if (!isPublic) {
      const hasBody = route.method !== "GET" && route.method !== "DELETE";
      const bodyBytes = hasBody ? expectedBodyBytes(request, maxBodyBytes) : 0;
      context.quota = this.#loadOf(caller).open(route);
      await context.quota.reserve(expectedResponseBytes(route), bodyBytes);
      if (hasBody) context.body = await readBodyText(request, maxBodyBytes, this.#bodyDeadlines);
    }

    // A named token (one from `pgraft ctl token create`) may have been revoked during the waits above, or by a Raft
    // entry that this node has not applied yet.
    if (named) {
      const permission = await named.check(isStatusRoute(route), context.deadline);
      context.identity = { ...context.identity, permission };
    }

    const { identity, deadline, body, quota } = context;
    requireTimeLeft(deadline);
    const result = await route.handle({
      request,
      params,
      query,
      body,
      requestId,
      identity,
      from,
      deadline,
      open: quota,
    });

    // Withhold what a read found if its token was revoked while it waited. A change is exempt, because it may have
    // revoked its own token. A stream is checked before each chunk.
    const isValid = (): boolean => isCredentialValid(identity);
    const isPlainRead = !isChange && !result.stream && request.method !== "DELETE";
    if (isPlainRead && !isValid()) throw revokedProblem();

    if (isPublic && result.text.length > SMALL_RESPONSE_CHARS) {
      await this.#chargePublicResponse(context, route, result.text);
    }

    if (!result.stream || !context.quota) return toHttpResponse(result, requestId);
    return toHttpResponse({ ...result, stream: context.quota.follow(result.stream, isValid) }, requestId);
  }

  /**
   * Charges a public route's response to the caller that has authenticated on its connection, if there is one. The
   * listener limits the memory of unauthenticated connections only, so nothing else would bound it.
   */
  async #chargePublicResponse(context: RequestContext, route: Route, text: string): Promise<void> {
    const { source } = context;
    const caller = source.kind === "tcp" ? source.trusted?.() : null;
    if (!caller) return;
    context.quota = this.#loadOf(caller).open(route);
    await context.quota.reserve(0, text.length);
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

  /** Adds the members' names for a client that asks for them and may read them. That saves it a second call. */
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
    const isAudited = isChange || isDenied || route.access === "administer";
    if (!isAudited) return;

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

  /** Uses the client's request ID if it is safe to log and echo, and otherwise generates one. */
  #requestIdOf({ headers }: RouteRequest): string {
    const clientId = headers.get("x-request-id");
    if (clientId !== null && /^[\w.-]{1,64}$/.test(clientId)) return clientId;
    this.#lastId += 1;
    return `${this.#idPrefix}-${this.#lastId.toString(36)}`;
  }
}

/** Whether the credential with which a call began is still valid, as far as this node knows. */
function isCredentialValid({ named, isReplaced }: CallerIdentity): boolean {
  if (named) return named.isValid();
  // A token from a file is valid until the file holds a different one.
  if (isReplaced) return !isReplaced();
  // Anonymous callers and clients of the Unix socket have no credential to revoke.
  return true;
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
  if (route.responseBytes !== undefined) return RESPONSE_COPIES * route.responseBytes;
  return isMutatingRoute(route) ? ASSUMED_BYTES.change : ASSUMED_BYTES.read;
}

/** Counts a response against its caller's quota until it is sent, so that a slow reader delays only itself. */
function holdUntilSent({ quota, source }: RequestContext, response: Response): void {
  if (quota === null) return;
  const length = response.headers.get("content-length");
  // A stream has no length. Its chunks are charged one by one as they are read.
  const isStream = length === null;
  quota.resize(isStream ? 0 : RESPONSE_COPIES * Number(length));
  if (source.kind === "tcp" && source.onSent) return source.onSent(quota.close);
  // The Unix socket does not report when a response is sent. A stream closes its request when it ends.
  if (!isStream) quota.close();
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

function idempotencyKeyOf({ headers }: RouteRequest, { permission, caller }: CallerIdentity): string | null {
  const id = headers.get("idempotency-key");
  if (id === null) return null;
  if (!/^[\x21-\x7e]{1,128}$/.test(id)) {
    throw new Problem("bad_request", "Idempotency-Key must be 1 to 128 visible ASCII characters");
  }
  // Scoped by caller, so that an application can't take the idempotency key of an operator's change.
  return permission === "keys" ? `${caller} ${id}` : id;
}
