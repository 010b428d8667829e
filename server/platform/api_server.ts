/**
 * Serves a node's API: connects the HTTP framework to the node's tokens, metrics and audit trail, and opens the TCP
 * port and the Unix socket.
 *
 * @module
 */
import { budgetFileDescriptors, type HostPort, messageOf, openFileLimit, withTimeout } from "../../base/mod.ts";
import { handleWithCors } from "./cors.ts";
import { serveSocket } from "./http/api_socket.ts";
import { HTTP_LISTENER_LIMITS } from "./http/connection_table.ts";
import { listenHttp1 } from "./http/http1.ts";
import { Problem } from "./http/problem.ts";
import { RequestHandler } from "./http/request_handler.ts";
import type { Route } from "./http/route.ts";
import type { LocalNode } from "./local_node.ts";
import { logger } from "./observe/logger.ts";
import { MEMBER_TABLE } from "./state/member_table.ts";
import { logTlsFailures } from "./tls/handshake_log.ts";
import { accessRules } from "./token_auth.ts";

/** The overhead of base64 and JSON around the log entry in a request body. */
const BODY_OVERHEAD_RATIO = 1.5;
const BODY_OVERHEAD_BYTES = 4096;
/** How long a stop waits for requests in flight. */
const DRAIN_TIMEOUT_MS = 500;

const LOG = logger("api");

function maxBodyBytesOf({ config }: LocalNode): number {
  return BODY_OVERHEAD_BYTES + config.raft.maxEntrySizeBytes * BODY_OVERHEAD_RATIO;
}

function createHandler(node: LocalNode, routes: readonly Route[]): RequestHandler {
  const { metrics, audit } = node;
  return new RequestHandler({
    routes,
    rules: accessRules(node),
    maxBodyBytes: maxBodyBytesOf(node),
    apiOf: (id) => node.state(MEMBER_TABLE).get(id)?.api ?? "",
    names: () => new Map(node.state(MEMBER_TABLE).keys().map((id) => [id, node.knownName(id)])),
    onRequest: () => metrics.requestsInFlight.add(1),
    onResponse: ({ method }, status, tookMs) => {
      node.activity.countRequest({ succeeded: status < 400 });
      metrics.requestsInFlight.add(-1);
      metrics.recordResponse(method, status, tookMs);
    },
    audit,
    onError: (error, requestId) =>
      LOG.error("api_request_failed", "API request failed", { request_id: requestId, reason: messageOf(error) }),
    nowMs: node.clock.nowMs,
  });
}

/** Serves a node's API on its TCP port and its Unix socket. A stop gives the requests in flight a short wait. */
export async function serveApi(node: LocalNode, routes: readonly Route[]): Promise<HostPort> {
  const { config, credentials, clock } = node;
  const { host, port } = config.api.listen;
  const handler = createHandler(node, routes);
  const certificate = credentials.certificates.api;
  const server = await listenHttp1({
    where: { host, port },
    handler: (request, client) => handleWithCors(node, handler, request, { kind: "tcp", ...client }),
    limits: {
      ...HTTP_LISTENER_LIMITS,
      maxConnections: budgetFileDescriptors(openFileLimit()).api,
      unreadBodyBytes: Math.max(HTTP_LISTENER_LIMITS.unreadBodyBytes, maxBodyBytesOf(node)),
    },
    clock,
    tls: certificate && { source: certificate, redirects: true, onFailure: logTlsFailures("the API", clock) },
  });
  node.provide({ apiStats: () => server.stats() });
  const socket = await serveSocket(config, (request) => handler.handle(request, { kind: "socket" })).catch((error) => {
    server.close();
    throw error;
  });
  node.scope.onAbort(async () => {
    const limits = { clock, timeoutMs: DRAIN_TIMEOUT_MS };
    // Let the handlers finish, then let their responses be sent. Both waits are bounded, because a request may never
    // complete. Any connection that remains is closed below.
    const drained = await withTimeout(handler.drain(), limits);
    if (drained) {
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
        "This node belongs to another cluster; nothing was changed. Check the address",
      );
    },
  };
}
