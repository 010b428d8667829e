/** Routes that no longer exist, with their replacements. */
const REMOVED_ROUTES: ReadonlyMap<string, string> = new Map([
  ["POST /v1/sql", "plain SQL on the primary"],
  ["GET /v1/sql/:index", "plain SQL on the primary"],
  ["POST /v1/drill", "POST /v1/switchover"],
]);

/** Returns the error message for a removed route; null for any other request. */
export function whyRouteRemoved(method: string, path: string): string | null {
  const route = `${method} ${path.replace(/\/\d+$/, "/:index")}`;
  const replacement = REMOVED_ROUTES.get(route);
  return replacement ? `${route} was removed; use ${replacement} instead` : null;
}
