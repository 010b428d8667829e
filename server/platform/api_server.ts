/**
 * Serves a node's API: connects the HTTP framework to the node's tokens, metrics and audit trail, and opens the TCP
 * port and the Unix socket.
 *
 * @module
 */
import { timingSafeEqual } from "node:crypto";
import { budgetFileDescriptors, type HostPort, messageOf, openFileLimit, withTimeout } from "../../base/mod.ts";
import { type AccessRules, isMemberOrigin, type RequestSource } from "./http/access.ts";
import { serveSocket } from "./http/api_socket.ts";
import { HTTP_LISTENER_LIMITS } from "./http/connection_table.ts";
import { listenHttp1 } from "./http/http1.ts";
import type { CallerIdentity } from "./http/permissions.ts";
import { Problem } from "./http/problem.ts";
import { RequestHandler } from "./http/request_handler.ts";
import type { Route, RouteRequest } from "./http/route.ts";
import type { LocalNode } from "./local_node.ts";
import { logger } from "./observe/logger.ts";
import { OTHER_LABEL } from "./observe/metrics.ts";
import { MEMBER_TABLE } from "./state/member_table.ts";
import { type FileTokens, logTlsFailures } from "./tls/credentials.ts";
import type { FileWatcher } from "./tls/file_watcher.ts";
import { hashToken, identifyNamedToken, mayBeUnappliedToken } from "./tokens.ts";

/** The overhead of base64 and JSON around the log entry in a request body. */
const BODY_OVERHEAD_RATIO = 1.5;
const BODY_OVERHEAD_BYTES = 4096;
/** How long a stop waits for requests in flight. */
const DRAIN_TIMEOUT_MS = 500;

const LOG = logger("api");

/** How long a browser may cache a CORS preflight. */
const PREFLIGHT_SECONDS = 600;
const PREFLIGHT_HEADERS = {
  "access-control-allow-methods": "GET, POST, PUT, DELETE",
  "access-control-allow-headers": "authorization, content-type, x-pgraft-cluster, x-pgraft-timeout-ms",
  "access-control-max-age": String(PREFLIGHT_SECONDS),
};

const TOKEN_FILES = [
  { setting: "token_file", field: "admin", right: "administer" },
  { setting: "route_token_file", field: "route", right: "route" },
] as const;

/** A token from one of the node's token files. */
interface FileToken {
  readonly hash: Uint8Array;
  readonly identity: CallerIdentity;
}

function hashFileTokens(tokens: FileWatcher<FileTokens>): FileToken[] {
  return TOKEN_FILES.flatMap(({ setting, field, right }) => {
    const token = tokens.current()[field];
    if (token === null) return [];
    const isReplaced = (): boolean => tokens.current()[field] !== token;
    return { hash: hashToken(token), identity: { caller: `token ${setting}`, right, isReplaced } };
  });
}

function accessRules(node: LocalNode): AccessRules {
  const { socket } = node.config.api;
  const { tokens } = node.credentials;
  let fileTokens = hashFileTokens(tokens);
  tokens.onChange(() => {
    fileTokens = hashFileTokens(tokens);
  });
  return {
    identify: (token) => {
      const presented = hashToken(token);
      // Compare the hashes of all file tokens, so that timing reveals nothing about them.
      const [match] = fileTokens.filter(({ hash }) => timingSafeEqual(presented, hash));
      return match?.identity ??
        identifyNamedToken(node, presented.toString("hex"));
    },
    mayBeUnapplied: (token) => mayBeUnappliedToken(node, token),
    authenticationHint:
      `send Authorization: Bearer and a token. On a node "pgraft ctl token create NAME --right read" makes one: its socket needs none, also with curl --unix-socket ${socket}`,
  };
}

function createHandler(node: LocalNode, routes: readonly Route[]): RequestHandler {
  const { config, metrics, audit } = node;
  const recorders = new Map(
    [...routes, null].map((route) => [route, metrics.responseRecorder(route?.path ?? OTHER_LABEL)]),
  );
  return new RequestHandler({
    routes,
    rules: accessRules(node),
    maxBodyBytes: BODY_OVERHEAD_BYTES + config.raft.maxEntrySizeBytes * BODY_OVERHEAD_RATIO,
    apiOf: (id) => node.state(MEMBER_TABLE).get(id)?.api ?? "",
    names: () => new Map(node.state(MEMBER_TABLE).keys().map((id) => [id, node.knownName(id)])),
    begin: () => metrics.requestsInFlight.add(1),
    observe: (route, { method }, status, tookMs) => {
      node.activity.countRequest({ succeeded: status < 400 });
      metrics.requestsInFlight.add(-1);
      recorders.get(route)?.(method, status, tookMs);
    },
    audit,
    onError: (error, requestId) => LOG.error("A request failed", { requestId, reason: messageOf(error) }),
    nowMs: node.clock.nowMs,
  });
}

/**
 * Allows cross-origin requests from the web UI of other members, so that it keeps working when its own node is down.
 */
async function handleWithCors(
  node: LocalNode,
  handler: RequestHandler,
  request: RouteRequest,
  from: RequestSource,
): Promise<Response> {
  const origin = request.headers.get("origin");
  if (origin === null || !isMemberOrigin(origin, node.memberOrigins())) return await handler.handle(request, from);

  const isPreflight = request.method === "OPTIONS" && request.headers.has("access-control-request-method");
  const response = isPreflight
    ? new Response(null, { status: 204, headers: PREFLIGHT_HEADERS })
    : await handler.handle(request, from);
  response.headers.set("access-control-allow-origin", origin);
  response.headers.append("vary", "origin");
  return response;
}

/** Serves a node's API on its TCP port and its Unix socket. A stop gives the requests in flight a short wait. */
export async function serveApi(node: LocalNode, routes: readonly Route[]): Promise<HostPort> {
  const { config, credentials, clock } = node;
  const { host, port } = config.api.listen;
  const handler = createHandler(node, routes);
  const source = credentials.certificates.api;
  const server = await listenHttp1({
    where: { host, port },
    handler: (request, client) => handleWithCors(node, handler, request, { kind: "tcp", ...client }),
    limits: { ...HTTP_LISTENER_LIMITS, maxConnections: budgetFileDescriptors(openFileLimit()).api },
    clock,
    tls: source && { source, redirects: true, onFailure: logTlsFailures("the API", clock) },
  });
  node.provide({ apiStats: () => server.stats() });
  const socket = await serveSocket(config, (request) => handler.handle(request, { kind: "socket" })).catch((error) => {
    server.close();
    throw error;
  });
  node.scope.onAbort(async () => {
    const limits = { clock, timeoutMs: DRAIN_TIMEOUT_MS };
    // shutdown() waits until every response is sent, but also for requests that never complete.
    if (await withTimeout(handler.drain(), limits)) {
      await withTimeout(Promise.all([server.shutdown(), socket.shutdown()]), limits);
    }
    server.close();
    await socket.close();
    handler.close();
  });
  return server.address;
}

/** Makes a route refuse a request that names another cluster in `X-Pgraft-Cluster`. */
export function withClusterCheck(node: LocalNode, route: Route): Route {
  if (!route.path.startsWith("/v1/")) return route;
  return {
    ...route,
    handle: (call) => {
      const requestedCluster = call.request.headers.get("x-pgraft-cluster");
      if (requestedCluster === null || requestedCluster === encodeURIComponent(node.clusterName)) {
        return route.handle(call);
      }
      throw new Problem(
        "conflict",
        "This node belongs to another cluster than the one that was named; nothing was done. Check the address",
      );
    },
  };
}
