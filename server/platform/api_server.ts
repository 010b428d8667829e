import { timingSafeEqual } from "node:crypto";
import { dirname } from "node:path";
import {
  findGroup,
  type HostPort,
  messageOf,
  nullIfMissing,
  openFileLimit,
  openSocketPath,
  pause,
  shareFiles,
  systemClock,
  withTimeout,
} from "../../base/mod.ts";
import type { NodeConfig } from "./config/node_config.ts";
import type { LocalNode } from "./local_node.ts";
import { logAtDebug, logger } from "./observe/logger.ts";
import { OTHER_LABEL } from "./observe/metrics.ts";
import { MEMBER_TABLE } from "./state/parts.ts";
import { type AccessRules, isMemberOrigin, type RequestSource } from "./http/access.ts";
import { HTTP_LISTENER_LIMITS } from "./http/connection_table.ts";
import { type FileTokens, logTlsFailures } from "./tls/credentials.ts";
import { listenHttp1 } from "./http/listener.ts";
import { openapiOf } from "./http/openapi.ts";
import { Problem } from "./http/problem.ts";
import { RequestHandler } from "./http/request_handler.ts";
import type { CallerIdentity } from "./http/permissions.ts";
import { jsonResponse, type Route, type RouteRequest, type RouteResponse } from "./http/route.ts";
import type { FileWatcher } from "./tls/verify.ts";
import { hashToken, identifyNamedToken, mayBeUnappliedToken } from "./tokens.ts";

/** The overhead of base64 and JSON around the log entry in a request body. */
const BODY_OVERHEAD_RATIO = 1.5;
const BODY_OVERHEAD_BYTES = 4096;
/** How long a stop waits for requests in flight. */
const DRAIN_TIMEOUT_MS = 500;

const LOG = logger("api");
/** How long a process that already listens on the socket may take to identify itself. */
const IDENTIFY_TIMEOUT_MS = 1000;
/** Only the owner may connect until the socket gets its final mode. */
const OWNER_ONLY_MASK = 0o177;

const RELISTEN_MS = 200;

/** How long a browser may cache a CORS preflight. */
const PREFLIGHT_SECONDS = 600;
const PREFLIGHT_HEADERS = {
  "access-control-allow-methods": "GET, POST, PUT, DELETE",
  "access-control-allow-headers": "authorization, content-type, x-pgraft-cluster, x-pgraft-timeout-ms",
  "access-control-max-age": String(PREFLIGHT_SECONDS),
};

function hashFileTokens(tokens: FileWatcher<FileTokens>): [hash: Uint8Array, CallerIdentity][] {
  const rows = [
    ["token_file", "admin", "administer"],
    ["route_token_file", "route", "route"],
  ] as const;
  return rows.flatMap(([name, field, right]) => {
    const token = tokens.current()[field];
    const isReplaced = (): boolean => tokens.current()[field] !== token;
    return token === null ? [] : [[hashToken(token), { caller: `token ${name}`, right, isReplaced }]];
  });
}

function accessRules(node: LocalNode): AccessRules {
  const { socket } = node.config.api;
  const { tokens } = node.credentials;
  let known = hashFileTokens(tokens);
  tokens.onChange(() => known = hashFileTokens(tokens));
  return {
    identify: (token) => {
      const asked = hashToken(token);
      // Compare the hashes of all file tokens, so that timing reveals nothing about them.
      return known.filter(([hash]) => timingSafeEqual(asked, hash))[0]?.[1] ??
        identifyNamedToken(node, asked.toString("hex"));
    },
    mayBeUnapplied: (token) => mayBeUnappliedToken(node, token),
    wayIn:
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
      node.activity.ended(status < 400);
      metrics.requestsInFlight.add(-1);
      recorders.get(route)?.(method, status, tookMs);
    },
    audit,
    onError: (error, requestId) => LOG.error("A request failed", { requestId, reason: messageOf(error) }),
    nowMs: node.clock.nowMs,
  });
}

/** Serves a node's API on its TCP port and its Unix socket. A stop gives the requests in flight a short wait. */
export async function serveApi(node: LocalNode, routes: readonly Route[]): Promise<HostPort> {
  const { config, credentials, clock } = node;
  const { host, port } = config.api.listen;
  const handler = createHandler(node, routes);
  // CORS: the page of another member may call this node with a token, so that it keeps working when its own node is
  // gone.
  const forBrowsers = async (request: RouteRequest, from: RequestSource): Promise<Response> => {
    const origin = request.headers.get("origin");
    if (origin === null || !isMemberOrigin(origin, node.memberOrigins())) return await handler.handle(request, from);
    const isPreflight = request.method === "OPTIONS" && request.headers.has("access-control-request-method");
    const response = isPreflight
      ? new Response(null, { status: 204, headers: PREFLIGHT_HEADERS })
      : await handler.handle(request, from);
    response.headers.set("access-control-allow-origin", origin);
    response.headers.append("vary", "origin");
    return response;
  };
  const source = credentials.certificates.api;
  const server = await listenHttp1({
    where: { host, port },
    handler: (request, client) => forBrowsers(request, { kind: "tcp", ...client }),
    limits: { ...HTTP_LISTENER_LIMITS, maxConnections: shareFiles(openFileLimit()).api },
    clock,
    tls: source && { source, redirects: true, onFailure: logTlsFailures("the API", clock) },
  });
  node.apiStats = () => server.stats();
  const socket = await serveSocket(config, (request) => handler.handle(request, { kind: "socket" })).catch((error) => {
    server.close();
    throw error;
  });
  node.scope.onAbort(async () => {
    const [both, limits] = [[server, socket], { clock, timeoutMs: DRAIN_TIMEOUT_MS }];
    // shutdown() waits until every response is sent, but also for requests that never complete.
    if (await withTimeout(handler.drain(), limits)) {
      await withTimeout(Promise.all(both.map((one) => one.shutdown())), limits);
    }
    await Promise.all(both.map((one) => one.close()));
    handler.close();
  });
  return server.address;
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
 * @throws {Error} If another agent listens there, or the socket's group cannot enter the directory.
 */
export async function serveSocket(
  { api: { socket: path, socketGroup } }: Pick<NodeConfig, "api">,
  handler: (request: Request) => Promise<Response>,
): Promise<SocketServer> {
  const gid = socketGroup === null ? null : await requireGroup(socketGroup, dirname(path));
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
  const remove = (): Promise<void> => Deno.remove(path).catch(logAtDebug("The API's socket was not removed"));
  let server = await open();
  LOG.info("Serving the API to local operators", { socket: path });
  let isShut = false;
  // Deno's server ends when an accept fails, as with EMFILE. Unlike that of node:net, its socket is not inherited by
  // children.
  const serving = (async () => {
    while (await server.finished.then(() => false, () => !isShut && !abort.signal.aborted)) {
      await pause(systemClock(), RELISTEN_MS, abort.signal);
      await remove();
      if (!isShut && !abort.signal.aborted) server = await open().catch(() => server);
    }
  })();
  return {
    async shutdown(): Promise<void> {
      isShut = true;
      await server.shutdown().catch(logAtDebug("The API's socket had already failed"));
    },
    async close(): Promise<void> {
      // Deno throws if a server is aborted after shutdown().
      if (!isShut) {
        abort.abort();
        await serving;
      }
      await remove();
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
    return Deno.serve({ path: short.path, signal, onListen: () => {} }, (request) => handler(request));
  } catch (error) {
    throw new Error(`Can't listen at the socket ${path}: ${messageOf(error)}`, { cause: error });
  } finally {
    Deno.umask(mask);
  }
}

/** Removes a stale socket left by a previous agent. */
async function removeStaleSocket(path: string): Promise<void> {
  const found = await nullIfMissing(Deno.lstat(path));
  if (found === null) return;
  if (!found.isSocket) {
    throw new Error(`api.socket is ${path}, which exists and is not a socket: move it away, or choose another path`);
  }
  const owner = await identifyListener(path);
  if (owner !== null) {
    throw new Error(`${owner} listens at the socket ${path} already: stop it, or set api.socket to another path`);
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
  using client = Deno.createHttpClient({ proxy: { transport: "unix", path: short.path } });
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

/** Returns the ID of the socket's group, which must be able to enter the socket's directory. */
async function requireGroup(group: string, directory: string): Promise<number> {
  const gid = findGroup(group);
  if (gid === null) {
    throw new Error(`api.socket_group is ${group}, and there is no such group: make it, or name another`);
  }
  const { mode, gid: own } = await Deno.stat(directory);
  const needed = own === gid ? 0o010 : 0o001;
  if (((mode ?? 0) & needed) !== 0) return gid;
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
      if (meant === null || meant === encodeURIComponent(node.clusterName)) return route.handle(call);
      throw new Problem(
        "conflict",
        "This node belongs to another cluster than the one that was named; nothing was done. Check the address",
      );
    },
  };
}

/** The route that describes all others, and itself. */
export function openapiRoute(version: string, others: readonly Route[]): Route {
  let response: RouteResponse | null = null;
  const route: Route = {
    method: "GET",
    path: "/openapi.json",
    access: "read",
    summary: "All routes in OpenAPI 3.1",
    answers: { 200: { summary: "The description", schema: { type: "object" } } },
    handle: () => {
      return response ??= jsonResponse(openapiOf(version, [...others, route]));
    },
  };
  return route;
}
