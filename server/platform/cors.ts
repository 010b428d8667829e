/**
 * Cross-origin resource sharing (CORS) for the API. A browser may call this node only from a page that a member of the
 * cluster has served.
 *
 * @module
 */
import type { RequestSource } from "./http/access.ts";
import type { RequestHandler } from "./http/request_handler.ts";
import type { RouteRequest } from "./http/route.ts";
import type { LocalNode } from "./local_node.ts";

/** How long a browser may cache a CORS preflight. */
const PREFLIGHT_SECONDS = 600;

const PREFLIGHT_HEADERS = {
  "access-control-allow-methods": "GET, POST, PUT, DELETE",
  "access-control-allow-headers": "authorization, content-type, x-pgraft-cluster, x-pgraft-timeout-ms",
  "access-control-max-age": String(PREFLIGHT_SECONDS),
};

/**
 * Allows cross-origin requests from the web UI of other members, so that it keeps working when its own node is down.
 */
export async function handleWithCors(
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

/** Whether a request's `Origin` is a member. People type `localhost` for a member on loopback. */
export function isMemberOrigin(origin: string, members: readonly string[]): boolean {
  return members.includes(origin) || members.includes(origin.replace("//localhost:", "//127.0.0.1:"));
}
