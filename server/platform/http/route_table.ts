/**
 * Matches a request's method and path to a route. Static paths take one map lookup; paths with parameters are compared
 * segment by segment.
 *
 * @module
 */
import type { Route } from "./route.ts";

const NO_PARAMS: Readonly<Record<string, string>> = {};

/** The result of a route lookup. */
export type RouteMatch =
  | { readonly kind: "route"; readonly route: Route; readonly params: Readonly<Record<string, string>> }
  | { readonly kind: "other_methods"; readonly allow: readonly string[] }
  | { readonly kind: "none" };

/**
 * Finds routes. Static paths take precedence over patterns, which are tried in the order given. `HEAD` matches all
 * `GET` routes, and `OPTIONS` the static ones that need no authentication.
 */
export class RouteTable {
  /** The routes without parameters, by method and path. */
  readonly #exact = new Map<string, Route>();
  readonly #patterns: { readonly route: Route; readonly parts: readonly string[] }[] = [];

  constructor(routes: readonly Route[]) {
    for (const route of routes) {
      if (route.path.includes(":")) this.#patterns.push({ route, parts: route.path.split("/") });
      else this.#exact.set(`${route.method} ${route.path}`, route);
    }
  }

  find(method: string, path: string): RouteMatch {
    const routeMethod = method === "HEAD" ? "GET" : method;
    const exact = this.#findExact(routeMethod, path);
    if (exact) return { kind: "route", route: exact, params: NO_PARAMS };

    const segments = path.split("/");
    const allow = new Set<string>();
    for (const { route, parts } of this.#patterns) {
      const params = matchPattern(parts, segments);
      if (!params) continue;
      if (route.method === routeMethod) return { kind: "route", route, params };
      allow.add(route.method);
    }

    // No route matches. Collect the path's other methods, to tell a 405 from a 404.
    for (const route of this.#exact.values()) {
      if (route.path === path) allow.add(route.method);
    }
    if (allow.size === 0) return { kind: "none" };
    if (allow.has("GET")) allow.add("HEAD");
    return { kind: "other_methods", allow: [...allow].sort() };
  }

  #findExact(method: string, path: string): Route | undefined {
    if (method !== "OPTIONS") return this.#exact.get(`${method} ${path}`);
    // Load balancers use OPTIONS for health checks by default.
    const route = this.#exact.get(`GET ${path}`);
    return route?.access === "open" ? route : undefined;
  }
}

/**
 * Returns the decoded parameters if a path matches, else null. `:name` matches one non-empty segment, and `:name*` all
 * remaining ones: `/kv/:key*` matches `/kv/a/b` with `{ key: "a/b" }`.
 */
function matchPattern(pattern: readonly string[], segments: readonly string[]): Record<string, string> | null {
  const params: Record<string, string> = {};
  for (const [i, part] of pattern.entries()) {
    if (!part.startsWith(":")) {
      if (part !== segments[i]) return null;
      continue;
    }
    const isRest = part.endsWith("*");
    const encoded = isRest ? segments.slice(i).join("/") : segments[i];
    if (!encoded) return null;
    const name = isRest ? part.slice(1, -1) : part.slice(1);
    try {
      params[name] = decodeURIComponent(encoded);
    } catch (error) {
      // A path with a malformed percent escape matches no route.
      if (error instanceof URIError) return null;
      throw error;
    }
    if (isRest) return params;
  }
  return segments.length === pattern.length ? params : null;
}
