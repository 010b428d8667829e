import { Deadlines, messageOf, randomId, systemClock } from "../../../base/mod.ts";
import { RaftError, type RaftErrorCode } from "../../../raft/mod.ts";
import { type AccessRules, authenticate, authorize, isStatusRoute, type RequestSource } from "./access.ts";
import type { AuditLog } from "./audit.ts";
import {
  clientTimeoutOf,
  createCallDeadline,
  NO_CALL_DEADLINE,
  problemOfCall,
  requireTimeLeft,
} from "./call_deadline.ts";
import { ASSUMED_BYTES, CallerLoad, COPIES, type OpenRequest } from "./caller_load.ts";
import { NAMES_HEADER } from "./contract.ts";
import { type CallerIdentity, hasRight, revokedProblem } from "./permissions.ts";
import { Problem, PROBLEM_STATUS, type ProblemCode } from "./problem.ts";
import { whyRouteRemoved } from "./removed_routes.ts";
import { readBodyText } from "./request_body.ts";
import { isMutatingRoute, jsonResponse, type Route, type RouteRequest, toHttpResponse } from "./route.ts";
import { type RouteMatch, RouteTable } from "./route_table.ts";

/** The shared empty query. It must not be modified. */
const NO_QUERY = new URLSearchParams();
/** On a connection that has shown a token, a longer response of an open route counts as its caller's. */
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
  /** Records changes, refusals, and reads that need the right to administer. */
  readonly audit: AuditLog;
  /** Called for unexpected errors. */
  readonly onError: (error: unknown, requestId: string) => void;
  readonly nowMs: () => number;
}

/** Authenticates, routes and audits the requests of all ports and sockets of a node's API. */
export class RequestHandler {
  readonly #options: RequestHandlerOptions;
  readonly #table: RouteTable;
  readonly #bodies = new Deadlines(systemClock(), BODY_TIMEOUT_MS);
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

  /**
   * Answers one request. An error in the first four steps becomes a problem response.
   *
   * 1. Find the route, and check the caller's credential and right. The body is not read before that.
   * 2. Give a change its deadline. Unless the route is open to all, reserve memory in the caller's share, which may
   *    wait, and read the body.
   * 3. Check a named token again, because it may have been revoked meanwhile, and run the route.
   * 4. Withhold the answer of a read if its token was revoked while it ran. A stream is checked as it goes.
   * 5. Count the response against the caller's share until it is sent, so that a caller who does not read delays only
   *    its own requests.
   * 6. Record the metrics. Audit changes, denials, and the routes that need the right to administer.
   */
  async handle(request: RouteRequest, source: RequestSource): Promise<Response> {
    const { nowMs, rules, maxBodyBytes, audit, begin, observe } = this.#options;
    const startedAtMs = nowMs();
    const { method } = request;
    const { path, search } = splitUrl(request.url);
    const match = this.#table.find(method, path);
    const route = match.kind === "route" ? match.route : null;
    const isChange = route !== null && isMutatingRoute(route);
    const requestId = this.#idOf(request);
    const from = source.kind === "tcp" ? source.host : "unix socket";
    const query = search === "" ? NO_QUERY : new URLSearchParams(search);
    let identity: CallerIdentity | null = null;
    let deadline = NO_CALL_DEADLINE;
    let body = "";
    let outcome = "done";
    let response: Response;
    let open: OpenRequest | null = null;
    this.#active += 1;
    begin();
    try {
      if (match.kind !== "route") throw problemOfMiss(match, method, path);
      const { route, params } = match;
      if (route.access !== "open" && this.#drained) {
        throw new Problem("stopping", "The node is stopping; ask another one");
      }
      identity = authenticate(rules, route, request, source);
      authorize(identity, route);
      if (isChange) {
        deadline = createCallDeadline({
          nowMs,
          endMs: startedAtMs + clientTimeoutOf(request),
          // Data writes arrive by the thousand per second and start at once, so skip the cost of the signal.
          signal: route.isData ? null : request.signal,
          id: idempotencyKeyOf(request, identity),
          named: identity.named,
        });
      }
      // An unauthenticated client must not hold memory or a slot with a slow body.
      if (route.access !== "open") {
        const hasBody = route.method !== "GET" && route.method !== "DELETE";
        const bodyBytes = hasBody
          ? Math.min(maxBodyBytes, Number(request.headers.get("content-length") ?? Infinity))
          : 0;
        const assumedBytes = route.responseBytes === undefined
          ? ASSUMED_BYTES[isChange ? "change" : "read"]
          : COPIES * route.responseBytes;
        open = this.#loadOf(identity.caller).open(route);
        await open.reserve(assumedBytes, bodyBytes || 0);
        if (hasBody) body = await readBodyText(request, maxBodyBytes, this.#bodies);
      }
      const { named, isReplaced } = identity;
      const isValid = (): boolean => named?.isValid() ?? !isReplaced?.();
      if (named) identity = { ...identity, right: await named.check(isStatusRoute(route), deadline) };
      requireTimeLeft(deadline);
      const answer = await route.handle({ request, params, query, body, requestId, identity, from, deadline, open });
      // A read may have waited. A change may have revoked its own token.
      if (!isChange && !answer.stream && method !== "DELETE" && !isValid()) throw revokedProblem();
      const trusted = !open && answer.text.length > SMALL_RESPONSE_CHARS && source.kind === "tcp" && source.trusted?.();
      if (trusted) await (open = this.#loadOf(trusted).open(route)).reserve(0, answer.text.length);
      const stream = answer.stream && open?.follow(answer.stream, isValid);
      response = toHttpResponse(stream ? { ...answer, stream } : answer, requestId);
    } catch (error) {
      const problem = problemOfCall(problemOf(error, isChange), deadline);
      outcome = problem.code;
      if (outcome === "internal") this.#options.onError(error, requestId);
      response = this.#problemResponse(problem, path, requestId);
    } finally {
      if (--this.#active === 0) this.#drained?.resolve();
    }
    const length = response.headers.get("content-length");
    open?.respond(COPIES * Number(length));
    if (open && source.kind === "tcp" && source.onSent) source.onSent(open.close);
    else if (length !== null) open?.close();
    if (!route?.isForKeys && identity && hasRight(identity, "read") && request.headers.has(NAMES_HEADER)) {
      response.headers.set(NAMES_HEADER, JSON.stringify([...this.#options.names?.() ?? []]));
    }
    const tookMs = nowMs() - startedAtMs;
    observe(route, request, response.status, tookMs);
    const isDenied = outcome === "unauthorized" || outcome === "forbidden";
    if (route && (isChange || isDenied || route.access === "administer")) {
      const kind = !isChange && !route.isSecret ? "read" : route.isData ? "data" : "control";
      // Data writes are frequent, so build the audit record only if it will be logged.
      if (outcome !== "done" || audit.isEnabled(kind)) {
        audit.record({
          kind,
          caller: identity?.caller ?? "nobody",
          from,
          route: route.path,
          call: `${method} ${path}`,
          request: body,
          isDryRun: route.isDryRun?.(body, query) ?? false,
          outcome,
          tookMs,
          requestId,
        });
      }
    }
    if (method !== "HEAD" && method !== "OPTIONS") return response;
    await response.body?.cancel();
    // Only the answer to HEAD may announce a body that it does not send.
    if (method === "OPTIONS") response.headers.set("content-length", "0");
    return new Response(null, { status: response.status, headers: response.headers });
  }

  /** Serves only unauthenticated routes from now on. Resolves when no request is in flight. */
  drain(): Promise<void> {
    this.#drained = Promise.withResolvers();
    if (this.#active === 0) this.#drained.resolve();
    return this.#drained.promise;
  }

  /** Cancels the timer of the bodies' deadlines. */
  close(): void {
    this.#bodies.stop();
  }

  #loadOf(caller: string): CallerLoad {
    const load = this.#loads.get(caller) ?? new CallerLoad(caller, () => this.#loads.delete(caller));
    this.#loads.set(caller, load);
    return load;
  }

  #idOf({ headers }: RouteRequest): string {
    const given = headers.get("x-request-id");
    if (given !== null && /^[\w.-]{1,64}$/.test(given)) return given;
    return `${this.#idPrefix}-${(++this.#lastId).toString(36)}`;
  }

  /** Follows RFC 9457. */
  #problemResponse(
    { code, message, options: { leader, extra, headers } }: Pick<Problem, "code" | "message" | "options">,
    path: string,
    requestId: string,
  ): Response {
    const [status, title] = PROBLEM_STATUS[code];
    const body = {
      type: "about:blank",
      title,
      status,
      code,
      detail: message,
      request_id: requestId,
      ...leader && { leader: { id: leader.id, api: this.#options.apiOf(leader.id) } },
      ...extra,
      // ramd's clients read the text of an error from this field.
      ...path.startsWith("/api/v1/") && { error: message },
    };
    const answer = { ...jsonResponse(body, status), contentType: "application/problem+json" };
    return toHttpResponse(headers ? { ...answer, headers } : answer, requestId);
  }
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

function problemOfMiss(match: RouteMatch, method: string, path: string): Problem {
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
  const known = RAFT_PROBLEMS[error.code];
  // A change that was in progress when the node ended may have been committed.
  const code = known === "stopping" && isChange ? "outcome_unknown" : known;
  return new Problem(code, error.message, { leader: error.leader, cause: error });
}
