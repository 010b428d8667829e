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

/** Finds routes; the first match wins. `HEAD` matches all `GET` routes, and `OPTIONS` the unauthenticated ones. */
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
    // Load balancers use OPTIONS for health checks by default.
    const exact = this.#exact.get(`${method === "OPTIONS" ? "GET" : routeMethod} ${path}`);
    if (exact && (method !== "OPTIONS" || exact.access === "open")) {
      return { kind: "route", route: exact, params: NO_PARAMS };
    }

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
}

/** Returns the decoded parameters if a path matches, else null. `:name*` matches all remaining segments. */
function matchPattern(pattern: readonly string[], parts: readonly string[]): Record<string, string> | null {
  const params: Record<string, string> = {};
  for (const [i, part] of pattern.entries()) {
    if (!part.startsWith(":")) {
      if (part !== parts[i]) return null;
      continue;
    }
    const isRest = part.endsWith("*");
    const encoded = isRest ? parts.slice(i).join("/") : parts[i];
    if (!encoded) return null;
    const name = isRest ? part.slice(1, -1) : part.slice(1);
    try {
      params[name] = decodeURIComponent(encoded);
    } catch (error) {
      if (error instanceof URIError) return null;
      throw error;
    }
    if (isRest) return params;
  }
  return parts.length === pattern.length ? params : null;
}
