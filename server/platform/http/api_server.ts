import { dirname } from "node:path";
import {
  createDeadlines,
  type Deadlines,
  findGroup,
  messageOf,
  openFileLimit,
  openSocketPath,
  pause,
  shareFiles,
  systemClock,
  withTimeout,
} from "../../../base/mod.ts";
import type { NodeConfig } from "../config/node_config.ts";
import type { LocalNode } from "../local_node.ts";
import { logger } from "../observe/logger.ts";
import { MEMBER_TABLE } from "../state/parts.ts";
import { HTTP_LISTENER_LIMITS } from "./connection_table.ts";
import { accessRules, logTlsFailures } from "./credentials.ts";
import { type HttpListener, listenHttp1 } from "./listener.ts";
import { isMemberOrigin } from "./origins.ts";
import { Problem } from "./problem.ts";
import {
  allowMemberOrigins,
  BODY_TIMEOUT_MS,
  createRequestHandler,
  type RequestHandler,
} from "./request_handler.ts";
import {
  createHttpRouteTable,
  type Route,
  type RouteRequest,
} from "./route.ts";
import { TOKENS } from "./tokens.ts";

/** The overhead of base64 and JSON around the log entry in a request body. */
const BODY_OVERHEAD_RATIO = 1.5;
const BODY_OVERHEAD_BYTES = 4096;
/** How many requests are served at once. */
const MAX_REQUESTS = 4096;
/** How long a stop waits for requests in flight. */
const DRAIN_TIMEOUT_MS = 500;

const LOG = logger("api");
/** How long a process that already listens on the socket may take to identify itself. */
const IDENTIFY_TIMEOUT_MS = 1000;
/** Only the owner may connect until the socket gets its final mode. */
const OWNER_ONLY_MASK = 0o177;

const RELISTEN_MS = 200;

/** A running API server. */
export interface ApiServer {
  readonly host: string;
  readonly port: number;
  /** Stops accepting requests, and aborts those in flight after a short wait. */
  stop(): Promise<void>;
}

/** Creates the request handler for both the TCP port and the Unix socket. */
function createApiHandler(
  node: LocalNode,
  routes: readonly Route[],
  load: InFlightRequests,
  bodies: Deadlines,
): RequestHandler {
  const { config, metrics, credentials, audit } = node;
  const table = createHttpRouteTable(routes);
  const recorders = new Map(
    table.routes.map((route) => [route, metrics.http.route(route.path)]),
  );
  const other = metrics.http.route("other");
  return createRequestHandler({
    table,
    rules: accessRules(config, credentials.tokens, () => node.state(TOKENS)),
    maxBodyBytes: BODY_OVERHEAD_BYTES +
      config.raft.maxEntrySizeBytes * BODY_OVERHEAD_RATIO,
    bodies,
    maxRequests: MAX_REQUESTS,
    apiOf: (id) => node.state(MEMBER_TABLE).get(id)?.api ?? "",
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
    nowMs: () => node.clock.nowMs(),
  });
}

/** Serves a node's API. */
export async function serveApi(
  node: LocalNode,
  routes: readonly Route[],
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
  const handler = createApiHandler(node, routes, load, bodies);
  const forBrowsers = allowMemberOrigins(
    handler,
    (origin) => isMemberOrigin(origin, node.memberOrigins()),
  );
  const source = credentials.certificates.api;
  const server = await listenHttp1({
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
  node.apiStats = () => server.stats();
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

/** An HTTP server on a Unix socket. */
interface SocketServer {
  /** Stops accepting requests and waits for those in flight. */
  shutdown(): Promise<void>;
  /** Ends everything now, and removes the socket. */
  close(): Promise<void>;
}

/**
 * Serves the API on its Unix socket. The file mode controls access.
 *
 * @param config The node's configuration.
 * @param handler The request handler.
 * @throws {Error} If another agent listens there, or the socket's group cannot enter the directory.
 */
export async function serveSocket(
  { api: { socket: path, socketGroup } }: Pick<NodeConfig, "api">,
  handler: (request: Request) => Promise<Response>,
): Promise<SocketServer> {
  const gid = socketGroup === null ? null : groupOf(socketGroup);
  if (gid !== null) await checkDirectoryAccess(path, String(socketGroup), gid);
  await removeStaleSocket(path);
  const abort = new AbortController();
  const open = async (): Promise<Deno.HttpServer> => {
    const opened = listen(path, abort.signal, handler);
    if (gid !== null) {
      await Deno.chown(path, null, gid);
      await Deno.chmod(path, 0o660);
    }
    return opened;
  };
  let server = await open();
  LOG.info("Serving the API to local operators", { socket: path });
  let isShut = false;
  // Deno's server ends when an accept fails, as when files run out. Unlike that of node:net, its socket is not inherited.
  const serving = (async () => {
    while (
      await server.finished.then(
        () => false,
        () => !isShut && !abort.signal.aborted,
      )
    ) {
      await pause(systemClock(), RELISTEN_MS, abort.signal);
      await Deno.remove(path).catch(() => {});
      if (!isShut && !abort.signal.aborted) {
        server = await open().catch(() => server);
      }
    }
  })();
  return {
    async shutdown(): Promise<void> {
      isShut = true;
      await server.shutdown().catch(() => {});
    },
    async close(): Promise<void> {
      // Deno throws if a server is aborted after shutdown().
      if (!isShut) {
        abort.abort();
        await serving;
      }
      await Deno.remove(path).catch(() => {});
    },
  };
}

function listen(
  path: string,
  signal: AbortSignal,
  handler: (request: Request) => Promise<Response>,
): Deno.HttpServer<Deno.UnixAddr> {
  const mask = Deno.umask(OWNER_ONLY_MASK);
  try {
    using short = openSocketPath(path);
    return Deno.serve(
      { path: short.path, signal, onListen: () => {} },
      (request) => handler(request),
    );
  } catch (error) {
    throw new Error(
      `Can't listen at the socket ${path}: ${messageOf(error)}`,
      { cause: error },
    );
  } finally {
    Deno.umask(mask);
  }
}

/** Removes a stale socket left by a previous agent. */
async function removeStaleSocket(path: string): Promise<void> {
  let found: Deno.FileInfo;
  try {
    found = await Deno.lstat(path);
  } catch (error) {
    if (error instanceof Deno.errors.NotFound) return;
    throw error;
  }
  if (!found.isSocket) {
    throw new Error(
      `api.socket is ${path}, which exists and is not a socket: move it away, or choose another path`,
    );
  }
  const owner = await identifyListener(path);
  if (owner !== null) {
    throw new Error(
      `${owner} listens at the socket ${path} already: stop it, or set api.socket to another path`,
    );
  }
  await Deno.remove(path);
}

/** Names the process that listens on a socket; null if there is none. */
async function identifyListener(path: string): Promise<string | null> {
  using short = openSocketPath(path);
  try {
    const conn = await Deno.connect({ transport: "unix", path: short.path });
    conn.close();
  } catch (error) {
    if (error instanceof Deno.errors.ConnectionRefused) return null;
    throw error;
  }
  using client = Deno.createHttpClient({
    proxy: { transport: "unix", path: short.path },
  });
  try {
    const response = await fetch("http://localhost/v1/status", {
      client,
      signal: AbortSignal.timeout(IDENTIFY_TIMEOUT_MS),
    });
    const { id, name } = await response.json();
    return `The agent of node ${id} (${name})`;
  } catch {
    return "Another program";
  }
}

function groupOf(name: string): number {
  const gid = findGroup(name);
  if (gid !== null) return gid;
  throw new Error(
    `api.socket_group is ${name}, and there is no such group: make it, or name another`,
  );
}

/** Checks that the socket's group can enter its directory. */
async function checkDirectoryAccess(
  path: string,
  group: string,
  gid: number,
): Promise<void> {
  const directory = dirname(path);
  const { mode, gid: own } = await Deno.stat(directory);
  const needed = own === gid ? 0o010 : 0o001;
  if (((mode ?? 0) & needed) !== 0) return;
  throw new Error(
    `api.socket_group is ${group}, which may not enter ${directory}: set api.socket to a path in a directory that it may enter, such as /run/pgraft/api.sock`,
  );
}

/** Makes a route refuse a request that names another cluster in `X-Pgraft-Cluster`. */
export function withClusterCheck(node: LocalNode, route: Route): Route {
  if (!route.path.startsWith("/v1/")) return route;
  return {
    ...route,
    handle: (call) => {
      const meant = call.request.headers.get("x-pgraft-cluster");
      if (meant === null || meant === encodeURIComponent(node.clusterName)) {
        return route.handle(call);
      }
      throw new Problem(
        "conflict",
        "This node belongs to another cluster than the one that was named; nothing was done. Check the address",
      );
    },
  };
}
