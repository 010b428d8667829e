/**
 * Tells the client of a removed route what to use instead, where a plain 404 would suggest a typo.
 *
 * @module
 */

/** Routes that no longer exist, with their replacements. */
const REMOVED_ROUTES: ReadonlyMap<string, string> = new Map([
  ["POST /v1/sql", "plain SQL on the primary"],
  ["GET /v1/sql/:id", "plain SQL on the primary"],
  ["POST /v1/drill", "POST /v1/switchover"],
  ["POST /v1/nodes/:id/key", "pgraft init --replace"],
  ["PATCH /config", "POST /v1/config, /v1/pause or /v1/resume"],
  ["PUT /config", "POST /v1/config"],
  ["POST /switchover", "POST /v1/switchover"],
  ["POST /failover", "POST /v1/failover"],
  ["POST /restart", "POST /v1/nodes/:id/restart"],
  ["POST /reload", "POST /v1/nodes/:id/reload"],
  ["POST /reinitialize", "POST /v1/nodes/:id/reinit"],
  ["DELETE /switchover", "DELETE /v1/schedule/:id"],
  ["DELETE /restart", "DELETE /v1/schedule/:id"],
  ["GET /page", "GET /ui"],
  ["POST /v1/page/links", "POST /v1/ui/links"],
  ["POST /v1/page/session", "POST /v1/ui/session"],
  ["DELETE /v1/page/session", "DELETE /v1/ui/session"],
  ["POST /v1/router/survey", "POST /v1/router/preflight"],
]);

/** Returns the error message for a removed route; null for any other request. */
export function whyRouteRemoved(method: string, path: string): string | null {
  const route = `${method} ${path.replace(/\/\d+/, "/:id")}`;
  const replacement = REMOVED_ROUTES.get(route);
  return replacement ? `${route} was removed; use ${replacement} instead` : null;
}
