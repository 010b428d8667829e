import { Buffer } from "node:buffer";
import type { GenericSchema } from "valibot";
import type { CallDeadline, CallerIdentity, RouteAccess } from "./problem.ts";

const NO_PARAMS: Readonly<Record<string, string>> = {};

/** What routes use of a request. Making a whole `Request` takes longer than parsing a put. */
export type RouteRequest = Pick<Request, "method" | "url" | "headers" | "signal" | "body" | "text">;

/** The request, as a route handler receives it. */
export interface RouteCall {
  readonly request: RouteRequest;
  /** The path's variable parts, decoded. */
  readonly params: Readonly<Record<string, string>>;
  readonly query: URLSearchParams;
  /** The body as text; empty for methods without one. */
  readonly body: string;
  readonly requestId: string;
  readonly identity: CallerIdentity;
  /** The client's address. */
  readonly from: string;
  /** The deadline for starting a change. */
  readonly end: CallDeadline;
}

/** A JSON Schema, of the dialect that OpenAPI 3.1 takes. */
export type JsonSchema = Readonly<Record<string, unknown>>;

/** A valibot schema is converted only when the OpenAPI document is asked for. */
export type BodySchema = JsonSchema | GenericSchema;

/** Describes a path or query parameter. */
export interface RouteParameterSpec {
  readonly schema: JsonSchema;
  /** A one-line description. */
  readonly summary: string;
  readonly required: boolean;
}

/** Describes a request body. */
export interface BodySpec {
  readonly schema: BodySchema;
  /** Whether the body may be omitted, which counts as `{}`. */
  readonly optional: boolean;
}

/** Describes the response for one HTTP status. */
interface ResponseSpec {
  readonly summary: string;
  /** @default {"application/json"} */
  readonly contentType?: string;
  /** The schema of the body; null if it is not JSON. */
  readonly schema: BodySchema | null;
}

/** Responses by HTTP status. */
export type ResponseSpecs = Readonly<Record<number, ResponseSpec>>;

/** One route. A last segment `:name*` matches the rest of the path, including slashes. */
export interface Route {
  readonly method: "GET" | "POST" | "PUT" | "PATCH" | "DELETE";
  readonly path: string;
  readonly access: RouteAccess;
  /**
   * Whether the route only writes keys or entries. Such calls arrive by the thousand per second.
   *
   * @default {false}
   */
  readonly isData?: boolean;
  /** Whether a read returns a secret. The audit log records it like a change. */
  readonly isSecret?: boolean;
  /** Whether the right `keys` is enough. The handler must then check the keys against the caller's prefix. */
  readonly isForKeys?: boolean;
  /** Whether a call only checks a change. The audit log says so. */
  readonly isDryRun?: (body: string, query: URLSearchParams) => boolean;
  /** Accepts any content type, as etcd's gateway does, unless the client is a browser. */
  readonly anyContentType?: boolean;
  /** A one-line description. */
  readonly summary: string;
  /** @default {any text} */
  readonly params?: Readonly<Record<string, RouteParameterSpec>>;
  /** @default {none} */
  readonly query?: Readonly<Record<string, RouteParameterSpec>>;
  /** @default {the body is ignored} */
  readonly body?: BodySpec;
  /**
   * The responses other than problems.
   *
   * @default {200 with any JSON}
   */
  readonly answers?: ResponseSpecs;
  readonly handle: (call: RouteCall) => RouteResponse | Promise<RouteResponse>;
}

/** Whether a route changes state. The right alone does not decide: some reads need more than the read right. */
export function isMutatingRoute({ method, access }: Pick<Route, "method" | "access">): boolean {
  return method !== "GET" && (access === "operate" || access === "administer");
}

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
    const wanted = method === "HEAD" ? "GET" : method;
    // Load balancers use OPTIONS for health checks by default.
    const exact = this.#exact.get(`${method === "OPTIONS" ? "GET" : wanted} ${path}`);
    if (exact && (method !== "OPTIONS" || exact.access === "open")) {
      return { kind: "route", route: exact, params: NO_PARAMS };
    }
    const actual = path.split("/");
    const allow = new Set<string>();
    for (const { route, parts } of this.#patterns) {
      const params = paramsOf(parts, actual);
      if (!params) continue;
      if (route.method === wanted) return { kind: "route", route, params };
      allow.add(route.method);
    }
    for (const route of this.#exact.values()) {
      if (route.path === path) allow.add(route.method);
    }
    if (allow.size === 0) return { kind: "none" };
    if (allow.has("GET")) allow.add("HEAD");
    return { kind: "other_methods", allow: [...allow].sort() };
  }
}

function paramsOf(pattern: readonly string[], parts: readonly string[]): Record<string, string> | null {
  const params: Record<string, string> = {};
  for (const [i, part] of pattern.entries()) {
    if (!part.startsWith(":")) {
      if (part !== parts[i]) return null;
      continue;
    }
    const isRest = part.endsWith("*");
    const encoded = isRest ? parts.slice(i).join("/") : parts[i];
    if (!encoded) return null;
    try {
      params[part.slice(1, isRest ? -1 : undefined)] = decodeURIComponent(encoded);
    } catch {
      return null;
    }
    if (isRest) return params;
  }
  return parts.length === pattern.length ? params : null;
}

/**
 * A handler's result, before the dispatcher adds its headers. Changing the headers of a `Response` afterwards would
 * double the cost of a small response.
 */
export interface RouteResponse {
  readonly status: number;
  readonly contentType: string;
  readonly text: string;
  /** Further headers of a body that is not streamed. */
  readonly headers?: Readonly<Record<string, string>>;
  /** A streamed body, sent instead of `text`. */
  readonly stream?: ReadableStream<Uint8Array>;
}

export function jsonResponse(value: unknown, status = 200): RouteResponse {
  const text = `${JSON.stringify(value)}\n`;
  return { status, contentType: "application/json", text };
}

/** Converts a handler's result to a `Response`. */
export function toHttpResponse(
  { status, contentType, text, headers, stream }: RouteResponse,
  requestId: string,
): Response {
  return new Response(stream ?? text, {
    status,
    headers: {
      "content-type": contentType,
      "x-request-id": requestId,
      // Proxies must neither cache nor buffer a stream.
      ...stream
        ? { "cache-control": "no-store", "x-accel-buffering": "no" }
        : { "content-length": String(Buffer.byteLength(text)), ...headers },
    },
  });
}
