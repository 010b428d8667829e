/**
 * Binds handlers to contracts. A feature calls {@linkcode bindRoutes} with its table of contracts; each handler then
 * receives validated, typed input, and returns the JSON that its contract promises.
 *
 * @module
 */
import { Buffer } from "node:buffer";
import * as v from "valibot";
import { isObject, present } from "../../../base/mod.ts";
import type { CallDeadline } from "./call_deadline.ts";
import type { OpenRequest } from "./caller_load.ts";
import {
  type Contract,
  type Contracts,
  type InputOf,
  jsonResponseSpecs,
  type Method,
  type Parameter,
  parseRouteName,
  type ResponseOf,
} from "./contract.ts";
import type { CallerIdentity } from "./permissions.ts";
import { Problem } from "./problem.ts";

const UNHEALTHY_STATUS = 503;

/** The part of `Request` that routes use. Constructing a real one costs more than parsing a key-value write. */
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
  readonly deadline: CallDeadline;
  /** The request's share of its caller's quota; null on a public route. */
  readonly open?: OpenRequest | null;
}

/** A contract with its handler. */
export interface Route extends Contract {
  readonly method: Method;
  readonly path: string;
  /** The path parameters. */
  readonly params?: Readonly<Record<string, Parameter>>;
  readonly query?: Readonly<Record<string, Parameter>>;
  readonly body?: v.GenericSchema;
  readonly handle: (call: RouteCall) => RouteResponse | Promise<RouteResponse>;
}

/** A handler returns the JSON of `response`, or a complete response if its contract lists `answers` instead. */
type ResultOf<C> = C extends { answers: unknown } ? RouteResponse : ResponseOf<C>;
type Handler<C extends Contract> = (input: InputOf<C>, call: RouteCall) => ResultOf<C> | Promise<ResultOf<C>>;

/**
 * Binds a handler to a contract. The route parses the input; only the compiler checks the response.
 *
 * @param passes Makes the route a health check, whose status is 503 if this is false.
 */
export function defineRoute<C extends Contract>(
  name: keyof Contracts,
  contract: C,
  handler: NoInfer<Handler<C>>,
  passes?: NoInfer<(response: ResultOf<C>) => boolean>,
): Route {
  const { method, path, pathKeys } = parseRouteName(name);
  const { params = {}, response, status = 200, answers, ...traits }: Contract = contract;
  const { body } = traits;
  const statuses = passes ? [status, UNHEALTHY_STATUS] : [status];
  const inPath = Object.entries(params).filter(([key]) => pathKeys.includes(key));
  const inQuery = Object.entries(params).filter(([key]) => !pathKeys.includes(key));
  return {
    ...traits,
    method,
    path,
    params: Object.fromEntries(inPath),
    query: Object.fromEntries(inQuery),
    answers: answers ?? jsonResponseSpecs(present(response, `the response of ${name}`), statuses),
    handle: async (call) => {
      const input: Record<string, unknown> = {};
      for (const [key, parameter] of inPath) input[key] = readParameter(key, parameter, call.params[key] ?? null);
      for (const [key, parameter] of inQuery) input[key] = readParameter(key, parameter, call.query.get(key));
      input["body"] = body && parseBody(body, call.body);

      // The code above builds the shape that `InputOf` describes, which the compiler cannot verify.
      const result = await handler(input as InputOf<C>, call);
      // A contract with `answers` has a handler that builds the response itself.
      if (answers) return result as RouteResponse;
      const isUnhealthy = passes?.(result) === false;
      return jsonResponse(result, isUnhealthy ? UNHEALTHY_STATUS : status);
    },
  };
}

/** Binds handlers to a feature's table of contracts. A contract without a handler gets no route. */
export function bindRoutes<T extends Contracts>(
  table: T,
  handlers: NoInfer<{ readonly [N in keyof T]?: T[N] extends Contract ? Handler<T[N]> : never }>,
): Route[] {
  const entries = Object.entries(handlers) as [keyof Contracts, Handler<Contract>][];
  return entries.map(([name, handler]) => defineRoute<Contract>(name, present(table[name], name), handler));
}

/** @throws {Problem} If the text is invalid. */
export function readParameter<T>(name: string, { read }: Parameter<T>, text: string | null): T {
  return read(text, (why) => {
    throw new Problem("bad_request", `${name}: ${why}`);
  });
}

function parseBody(schema: v.GenericSchema, text: string): unknown {
  const result = v.safeParse(schema, parseJsonObject(text));
  if (result.success) return result.output;
  const details = result.issues.map((issue) => `${v.getDotPath(issue) ?? "body"}: ${issue.message}`);
  throw new Problem("bad_request", details.join("; "));
}

/**
 * Parses a JSON object.
 *
 * @param text The body; an empty one counts as `{}`.
 * @throws {Problem} If the body is not a JSON object.
 */
export function parseJsonObject(text: string): Record<string, unknown> {
  if (text === "") return {};
  let value: unknown;
  try {
    value = JSON.parse(text);
  } catch (cause) {
    throw new Problem("bad_request", "The request body is not valid JSON", { cause });
  }
  if (!isObject(value)) throw new Problem("bad_request", "The request body is not a JSON object");
  return value;
}

/** Whether a route changes state. The permission alone does not decide, because some reads need more than `read`. */
export function isMutatingRoute({ method, access }: Pick<Route, "method" | "access">): boolean {
  return method !== "GET" && (access === "operate" || access === "administer");
}

/**
 * A handler's result, before `toHttpResponse()` adds the common headers. Changing those of a `Response` afterwards
 * would double the cost of a small response.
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
  const allHeaders: Record<string, string> = { "content-type": contentType, "x-request-id": requestId };
  if (stream) {
    // Proxies must neither cache nor buffer a stream.
    allHeaders["cache-control"] = "no-store";
    allHeaders["x-accel-buffering"] = "no";
  } else {
    allHeaders["content-length"] = String(Buffer.byteLength(text));
    Object.assign(allHeaders, headers);
  }
  return new Response(stream ?? text, { status, headers: allHeaders });
}
