import type { RequestHandler } from "./request_handler.ts";

/** How long a browser may remember that it may call a path. */
const PREFLIGHT_SECONDS = 600;
const PREFLIGHT_HEADERS = {
  "access-control-allow-methods": "GET, POST, PUT, DELETE",
  "access-control-allow-headers":
    "authorization, content-type, x-pgraft-cluster, x-pgraft-timeout-ms",
  "access-control-max-age": String(PREFLIGHT_SECONDS),
};

/**
 * Lets the page of another member call this node, so that it goes on when its own node is gone. It still needs a token.
 *
 * @param handler The handler of all requests.
 * @param isAllowed Whether an origin is a member's.
 */
export function allowMemberOrigins(
  handler: RequestHandler,
  isAllowed: (origin: string) => boolean,
): RequestHandler {
  return async (request, from) => {
    const origin = request.headers.get("origin");
    if (origin === null || !isAllowed(origin)) {
      return await handler(request, from);
    }
    const isPreflight = request.method === "OPTIONS" &&
      request.headers.has("access-control-request-method");
    const response = isPreflight
      ? new Response(null, { status: 204, headers: PREFLIGHT_HEADERS })
      : await handler(request, from);
    response.headers.set("access-control-allow-origin", origin);
    response.headers.append("vary", "origin");
    return response;
  };
}
