import {
  createDeadlines,
  type Deadlines,
  messageOf,
  openFileLimit,
  shareFiles,
  systemClock,
  withTimeout,
} from "../../base/mod.ts";
import {
  apiRoutes,
  memberOrigins,
  type NodeContext,
  type WatchHub,
} from "../api/mod.ts";
import type { NodeConfig } from "../config/mod.ts";
import {
  allowMemberOrigins,
  BODY_TIMEOUT_MS,
  createHttpRouteTable,
  createRequestHandler,
  HTTP_LISTENER_LIMITS,
  HttpListener,
  type RequestHandler,
  type Route,
  type RouteRequest,
} from "../http/mod.ts";
import { type AuditLog, logger } from "../observe/mod.ts";
import { isMemberOrigin } from "../page/mod.ts";
import { serveSocket, type SocketServer } from "./api_socket.ts";
import { logTlsFailures } from "./certificates.ts";
import type { Node } from "./node.ts";
import { accessRules } from "./tokens.ts";

/** The overhead of base64 and JSON around the log entry in a request body. */
const BODY_OVERHEAD_RATIO = 1.5;
const BODY_OVERHEAD_BYTES = 4096;
/** How many requests are served at once. */
const MAX_REQUESTS = 4096;
/** How long a stop waits for requests in flight. */
const DRAIN_TIMEOUT_MS = 500;

const LOG = logger("api");

/** A running API server. */
export interface ApiServer {
  readonly host: string;
  readonly port: number;
  /** Stops accepting requests, and aborts those in flight after a short wait. */
  stop(): Promise<void>;
}

/** The dependencies of the API besides the node. */
export interface ApiServerOptions {
  readonly audit: AuditLog;
  /** Serves key watches. */
  readonly hub: WatchHub;
  /** Renders the body of `/metrics`. */
  readonly renderMetrics: () => Promise<string>;
}

/** Creates the request handler for both the TCP port and the Unix socket. */
function createApiHandler(
  node: Node,
  context: NodeContext,
  { audit, hub, renderMetrics }: ApiServerOptions,
  load: InFlightRequests,
  bodies: Deadlines,
): RequestHandler {
  const { config, metrics, credentials } = node;
  const table = createHttpRouteTable(apiRoutes(context, renderMetrics, hub));
  const recorders = new Map(
    table.routes.map((route) => [route, metrics.http.route(route.path)]),
  );
  const other = metrics.http.route("other");
  return createRequestHandler({
    table,
    rules: accessRules(config, credentials.tokens, () => node.machine.tokens()),
    maxBodyBytes: BODY_OVERHEAD_BYTES +
      config.raft.maxEntrySizeBytes * BODY_OVERHEAD_RATIO,
    bodies,
    maxRequests: MAX_REQUESTS,
    apiOf: (id) => node.machine.members().get(id)?.api ?? "",
    isStopping: () => load.isStopping,
    begin: (route) => {
      load.active += 1;
      if (route) node.tracing?.routed(route.method, route.path);
      recorderOf(recorders, route, other).started();
    },
    observe: (route, request, status, tookMs) => {
      finishRequest(load);
      node.tracing?.answered(status);
      node.activity.ended(status < 400);
      const recorder = recorderOf(recorders, route, other);
      recorder.finished(request.method, status, tookMs);
    },
    audit,
    onError: (error, requestId) =>
      LOG.error("A request failed", {
        requestId,
        reason: messageOf(error),
      }),
    nowMs: context.nowMs,
  });
}

/** Serves a node's API. */
export async function serveApi(
  node: Node,
  context: NodeContext,
  parts: ApiServerOptions,
): Promise<ApiServer> {
  const { config, credentials } = node;
  const { listen: { host, port }, trustLoopback } = config.api;
  if (trustLoopback) {
    LOG.warning(
      "Every program on this machine may operate the cluster without a token: api.trust_loopback is true, which is for trials only",
    );
  }
  const load: InFlightRequests = {
    active: 0,
    isStopping: false,
    onIdle: () => {},
  };
  const clock = systemClock();
  const bodies = createDeadlines(clock, BODY_TIMEOUT_MS);
  const handler = createApiHandler(node, context, parts, load, bodies);
  const forBrowsers = allowMemberOrigins(
    handler,
    (origin) => isMemberOrigin(origin, memberOrigins(context)),
  );
  const source = credentials.certificates.api;
  const server = await HttpListener.open({
    where: { host, port },
    handler: (request, { host, trust }) =>
      forBrowsers(request, { kind: "tcp", host, trust }),
    limits: {
      ...HTTP_LISTENER_LIMITS,
      maxConnections: shareFiles(openFileLimit()).api,
    },
    clock,
    around: node.tracing?.serve,
    tls: source &&
      {
        source,
        isOptional: false,
        onFailure: logTlsFailures("the API", clock),
      },
  });
  node.connections.api = () => server.stats();
  const socket = await openSocket(
    config,
    server,
    (request) => handler(request, { kind: "socket" }),
  );
  return {
    ...server.address,
    async stop(): Promise<void> {
      load.isStopping = true;
      await whenIdle(load);
      // shutdown() waits until every response is sent, but also for requests that never complete.
      const both = [server, socket];
      if (load.active === 0) {
        await withinDrain(Promise.all(both.map((one) => one.shutdown())));
      }
      await Promise.all(both.map((one) => one.close()));
      bodies.stop();
    },
  };
}

/** Opens the Unix socket. Closes the TCP listener if that fails. */
async function openSocket(
  config: NodeConfig,
  server: HttpListener,
  handler: (request: RouteRequest) => Promise<Response>,
): Promise<SocketServer> {
  try {
    return await serveSocket(config, handler);
  } catch (error) {
    server.close();
    throw error;
  }
}

/** The requests in flight. */
interface InFlightRequests {
  active: number;
  isStopping: boolean;
  /** Called when no request is in flight. */
  onIdle: () => void;
}

function finishRequest(load: InFlightRequests): void {
  load.active -= 1;
  if (load.active === 0) load.onIdle();
}

async function whenIdle(load: InFlightRequests): Promise<void> {
  if (load.active === 0) return;
  const { promise, resolve } = Promise.withResolvers<void>();
  load.onIdle = resolve;
  await withinDrain(promise);
}

/** Waits for `work`, for the drain timeout at most. */
async function withinDrain(work: Promise<unknown>): Promise<void> {
  await withTimeout(work, {
    clock: systemClock(),
    timeoutMs: DRAIN_TIMEOUT_MS,
  });
}

function recorderOf<T>(
  recorders: ReadonlyMap<Route, T>,
  route: Route | null,
  other: T,
): T {
  return (route && recorders.get(route)) ?? other;
}
