import {
  createDeadlines,
  type Deadlines,
  messageOf,
  systemClock,
} from "../../base/mod.ts";
import { apiRoutes, type NodeContext, type WatchHub } from "../api/mod.ts";
import type { NodeConfig } from "../config/mod.ts";
import {
  BODY_TIMEOUT_MS,
  createRequestHandler,
  createRouteTable,
  type Front,
  FRONT_LIMITS,
  openFront,
  type RequestHandler,
  type Route,
} from "../http/mod.ts";
import { type Audit, logger } from "../observe/mod.ts";
import { serveSocket, type SocketServer } from "./api_socket.ts";
import { createTlsTeller } from "./certificates.ts";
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
export interface Api {
  readonly hostname: string;
  readonly port: number;
  /** Stops accepting requests, and aborts those in flight after a short wait. */
  stop(): Promise<void>;
}

/** The dependencies of the API besides the node. */
export interface ApiParts {
  readonly audit: Audit;
  /** Serves key watches. */
  readonly hub: WatchHub;
  /** Renders the body of `/metrics`. */
  readonly renderMetrics: () => Promise<string>;
}

/** Creates the request handler for both the TCP port and the Unix socket. */
function handlerOf(
  node: Node,
  context: NodeContext,
  { audit, hub, renderMetrics }: ApiParts,
  load: Load,
  bodies: Deadlines,
): RequestHandler {
  const { config, metrics, keys } = node;
  const table = createRouteTable(apiRoutes(context, renderMetrics, hub));
  const recorders = new Map(
    table.routes.map((route) => [route, metrics.http.route(route.path)]),
  );
  const other = metrics.http.route("other");
  return createRequestHandler({
    table,
    rules: accessRules(config, keys.tokens, () => node.machine.tokens()),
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
      finishOne(load);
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
  parts: ApiParts,
): Promise<Api> {
  const { config, keys } = node;
  const { listen: { host, port }, trustLoopback } = config.api;
  if (trustLoopback) {
    LOG.warning(
      "Every program on this machine may operate the cluster without a token: api.trust_loopback is true, which is for trials only",
    );
  }
  const load: Load = { active: 0, isStopping: false, onIdle: () => {} };
  const clock = systemClock();
  const bodies = createDeadlines(clock, BODY_TIMEOUT_MS);
  const handler = handlerOf(node, context, parts, load, bodies);
  const server = await openFront({
    where: { hostname: host, port },
    handler: (request, { remoteAddr: { hostname } }) =>
      handler(request, { kind: "tcp", host: hostname }),
    limits: FRONT_LIMITS,
    clock,
    tls: keys.certificates.api,
    clearToo: false,
    onTlsFailure: createTlsTeller("the API", clock),
  });
  node.connections.api = server.stats;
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
  server: Front,
  handler: (request: Request) => Promise<Response>,
): Promise<SocketServer> {
  try {
    return await serveSocket(config, handler);
  } catch (error) {
    await server.close();
    throw error;
  }
}

/** The requests in flight. */
interface Load {
  active: number;
  isStopping: boolean;
  /** Called when no request is in flight. */
  onIdle: () => void;
}

function finishOne(load: Load): void {
  load.active -= 1;
  if (load.active === 0) load.onIdle();
}

async function whenIdle(load: Load): Promise<void> {
  if (load.active === 0) return;
  const { promise, resolve } = Promise.withResolvers<void>();
  load.onIdle = resolve;
  await withinDrain(promise);
}

/** Waits for `work`, for the drain timeout at most. */
async function withinDrain(work: Promise<unknown>): Promise<void> {
  const { promise, resolve } = Promise.withResolvers<void>();
  const timer = setTimeout(resolve, DRAIN_TIMEOUT_MS);
  await Promise.race([work, promise]);
  clearTimeout(timer);
}

function recorderOf<T>(
  recorders: ReadonlyMap<Route, T>,
  route: Route | null,
  other: T,
): T {
  return (route && recorders.get(route)) ?? other;
}
